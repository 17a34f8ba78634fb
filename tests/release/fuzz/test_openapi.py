"""/v1/openapi.json describes /v1 and the health checks, and the responses conform to it."""

import re
from io import BytesIO
from typing import Any
from unittest import TestCase

import msgspec
from hypothesis import HealthCheck, example, given, settings

from hraft.kv.commands import GrantLease, OpenSession, Set, encode_command
from hraft.web.openapi import description
from tests.release.fuzz.history_targets import store_with_journals
from tests.support.requirements import needs_library
from tests.support.web_doubles import SiteHarness, WireTestCase

EXAMPLES_COUNT = 25
#: A valid query for each operation whose generated queries rarely are, because its parameters exclude each other.
VALID_QUERIES = {"DELETE /v1/kv": {"prefix": "a"}}


class DescriptionTests(WireTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.document = self.answered(200, "GET", "/v1/openapi.json")

    def test_every_row_is_there(self) -> None:
        """With its method, and with each of its path's parameters."""
        begins = ("/v1/", "/livez", "/readyz")
        expected = {(route.path, route.method.lower()) for route in self.served.api.routes if route.path.startswith(begins)}
        described = {(path, method) for path, item in self.document["paths"].items() for method in item}
        self.assertEqual(expected, described)
        for path, item in self.document["paths"].items():
            for operation in item.values():
                named = {each["name"] for each in operation["parameters"] if each["in"] == "path"}
                self.assertEqual(set(re.findall(r"\{(\w+)\}", path)), named)
                self.assertTrue(operation["summary"])

    def test_every_code_is_there(self) -> None:
        """Client programs are written against the error codes in the document."""
        text = str(self.document)
        for code in ("key_not_found", "condition_failed", "lease_not_found", "too_many_keys", "too_stale", "compacted"):
            self.assertIn(code, text)

    def test_fields_that_are_always_present_are_required(self) -> None:
        """A member that always comes is required, so that a checker misses it; one that may be in base64 instead is not."""
        schemas = self.document["components"]["schemas"]
        self.assertEqual(["create_revision", "mod_revision", "version", "lease"], schemas["RecordDocument"]["required"])
        self.assertEqual(["kvs", "count", "revision"], schemas["PageDocument"]["required"])
        self.assertEqual([], schemas["PutBody"].get("required", []))

    def test_a_value_is_sent_as_binary_data(self) -> None:
        """A Go client from openapi-generator can send no body whose schema is empty."""
        content = self.document["paths"]["/v1/kv/{key}"]["put"]["requestBody"]["content"]
        self.assertEqual({"type": "string", "format": "binary"}, content["application/octet-stream"]["schema"])

    def test_all_references_resolve(self) -> None:
        named = set(re.findall(r"#/components/schemas/(\w+)", str(self.document)))
        self.assertEqual(set(), named - set(self.document["components"]["schemas"]))


class _Node:
    """A node with sample data that answers prepared requests."""

    def __init__(self) -> None:
        self.served = SiteHarness()
        self.served.node.is_fresh = True
        self.served.node.changes_members = True
        self.served.node.known_age_seconds = 0.1
        for index, command in enumerate((OpenSession(), GrantLease(60), Set(b"a", b"1"), Set(b"0", b"\xff")), 1):
            self.served.node.put_line(index, encode_command(command))

    def ask(self, prepared: Any) -> Any:
        """The answer, as the library of `prepared` has answers."""
        import requests
        import urllib3

        client = self.served.connect()
        body = prepared.body or b""
        body = body.encode() if isinstance(body, str) else body
        lines = [f"{name}: {value}" for name, value in prepared.headers.items() if name.lower() not in ("content-length", "host")]
        path = prepared.path_url
        head = "\r\n".join([f"{prepared.method} {path} HTTP/1.1", "Host: h", *lines, f"Content-Length: {len(body)}", "", ""])
        client.send(head.encode("latin-1", "replace") + body)
        if not client.transport.value():
            self.served.clock.advance(10)  # /v1/requests counts for some seconds.
        answer, _, content = client.received().partition(b"\r\n\r\n")
        first, *headers = answer.decode("latin-1").split("\r\n")
        raw = urllib3.HTTPResponse(
            body=BytesIO(content),
            headers=urllib3.HTTPHeaderDict(line.split(": ", 1) for line in headers),
            status=int(first.split(" ")[1]),
            preload_content=False,
        )
        response = requests.adapters.HTTPAdapter().build_response(prepared, raw)
        if not client.is_closed:
            client.hang_up()
        return response


@needs_library("schemathesis")
class ConformanceTests(TestCase):
    """schemathesis sends requests that the document allows, and many that it does not."""

    def test_responses_conform_to_the_document(self) -> None:
        """There is no server error, and each status, content type and body matches the OpenAPI document."""
        import schemathesis
        from schemathesis import checks as known

        names = ("not_a_server_error", "status_code_conformance", "content_type_conformance", "response_schema_conformance")
        checks = [getattr(known, name) for name in names]
        routes = [route for route in SiteHarness().api.routes if str not in route.endpoint.responses.values()]
        document = msgspec.json.decode(msgspec.json.encode(description(routes)))
        for found in schemathesis.openapi.from_dict(document).get_all_operations():
            operation = found.ok()
            statuses = _statuses(operation, checks)
            # Users can only be changed if authentication is on, and only a recorded prefix can be erased. A restore needs the
            # id of the cluster.
            understood = {409} if operation.path.startswith(("/v1/user", "/v1/history", "/v1/restore")) else {200, 201, 404}
            self.assertTrue(statuses & (understood | {200}), f"{operation.label} was never understood: {statuses}")

    def test_recorded_changes_conform_to_the_document(self) -> None:
        """A generated request rarely names a recorded prefix, so these requests are written by hand."""
        import requests
        import schemathesis

        node = _Node()
        node.served.node.state_machine = store_with_journals()
        document = msgspec.json.decode(msgspec.json.encode(description(node.served.api.routes)))
        operations = schemathesis.openapi.from_dict(document)["/v1/history"]
        for method, prefix, field in (("GET", "", "changes"), ("GET", "b", "journals"), ("DELETE", "a", "prefix")):
            response = node.ask(requests.Request(method, f"http://h/v1/history?prefix={prefix}").prepare())
            self.assertTrue(response.json()[field])
            operations[method].validate_response(response)

    def test_a_step_of_a_restore_conforms_to_the_document(self) -> None:
        """A generated request never has the id of the cluster."""
        import requests
        import schemathesis

        node = _Node()
        document = msgspec.json.decode(msgspec.json.encode(description(node.served.api.routes)))
        step = {"op": "restore_begin", "lease": 2, "revision": 100, "first_id": 100, "time_seconds": 0}
        url = f"http://h/v1/restore?into={node.served.node.cluster_id}"
        response = node.ask(requests.Request("POST", url, json=step).prepare())
        self.assertEqual(200, response.status_code, response.text)
        schemathesis.openapi.from_dict(document)["/v1/restore"]["POST"].validate_response(response)


def _statuses(operation: Any, checks: list[Any]) -> set[int]:
    """Ask and check; returns what was answered."""
    import requests

    statuses = set()

    @settings(max_examples=EXAMPLES_COUNT, derandomize=True, deadline=None, suppress_health_check=list(HealthCheck))
    @given(case=operation.as_strategy())
    def check(case: Any) -> None:
        arguments = case.as_transport_kwargs(base_url="http://h")
        known = {"method", "url", "headers", "params", "data", "json", "cookies"}
        request = requests.Request(**{name: value for name, value in arguments.items() if name in known})
        response = _Node().ask(request.prepare())
        statuses.add(response.status_code)
        # The one 503 that a healthy node has.
        is_stale = response.status_code == 503 and "too_stale" in response.text
        case.validate_response(response, checks=checks[is_stale:])

    if query := VALID_QUERIES.get(operation.label):
        check = example(case=operation.Case(query=query))(check)
    check()
    return statuses
