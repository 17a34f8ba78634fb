"""The slow tests that belong to tests/web/store/test_transactions.py."""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from tests.support.web_doubles import WireTestCase

_KEYS = [b"a", b"b", b"b\xff", b"c"]


_VALUES = [b"", b"1", b"2", b"\xfe"]


def _field(name: str, data: bytes) -> dict[str, str]:
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": b64encode(data).decode()}


_key, _value = st.sampled_from(_KEYS), st.sampled_from(_VALUES)


_where = st.one_of(_key.map(lambda key: ("key", key)), st.sampled_from([("prefix", b""), ("prefix", b"b"), ("start", b"b")]))


_puts = st.lists(st.tuples(st.just("put"), _key, _value), max_size=2, unique_by=lambda put: put[1])


_gets = st.lists(st.tuples(st.just("get"), _where), max_size=2)


_branches = st.one_of(
    st.tuples(_puts, _gets).map(lambda two: [*two[0], *two[1]]),
    st.tuples(st.tuples(st.just("delete"), _where), _gets).map(lambda two: [two[0], *two[1]]),
)


_compares = st.lists(
    st.tuples(
        _where,
        st.sampled_from(["=", "!=", "<", ">"]),
        st.one_of(
            st.tuples(st.just("value"), _value),
            st.tuples(st.sampled_from(["version", "create_revision", "mod_revision"]), st.integers(0, 3)),
        ),
    ),
    max_size=2,
)


class Model:
    """Keys in a dict, one revision for each transaction that changes something; nothing of hraft's."""

    def __init__(self) -> None:
        self.keys: dict[bytes, dict[str, Any]] = {}
        self.revision = 0

    def find(self, kind: str, key: bytes) -> list[bytes]:
        wanted = {"key": lambda k: k == key, "prefix": lambda k: k.startswith(key), "start": lambda k: k >= key}[kind]
        return sorted(filter(wanted, self.keys))

    def holds(self, where: Any, relation: str, target: str, operand: Any) -> bool:
        found = [self.keys[key] for key in self.find(*where)]
        if not found:
            if target == "value":
                return False
            found = [{"version": 0, "create_revision": 0, "mod_revision": 0}]
        lower, equal = (all(test) for test in zip(*((r[target] < operand, r[target] == operand) for r in found), strict=True))
        higher, other = (all(test) for test in zip(*((r[target] > operand, r[target] != operand) for r in found), strict=True))
        return {"=": equal, "!=": other, "<": lower, ">": higher}[relation]

    def do(self, branch: list[Any]) -> list[Any]:
        results: list[Any] = []
        revision, has_changed = self.revision + 1, False
        for kind, *arguments in branch:
            if kind == "put":
                key, value = arguments
                old = self.keys.get(key, {"create_revision": revision, "version": 0})
                self.keys[key] = {**old, "value": value, "mod_revision": revision, "version": old["version"] + 1}
                results.append(self.keys[key]["version"])
                has_changed = True
                continue
            found = self.find(*arguments[0])
            results.append(len(found) if kind == "delete" else [self.keys[key]["value"] for key in found])
            if kind == "delete":
                has_changed = has_changed or bool(found)
                for key in found:
                    del self.keys[key]
        self.revision += has_changed
        return results


def _document(operation: Any) -> dict[str, Any]:
    kind, *arguments = operation
    if kind == "put":
        return {kind: {**_field("key", arguments[0]), **_field("value", arguments[1])}}
    confirmed = {"all": True} if kind == "delete" else {}
    return {kind: {**_field(*arguments[0]), **confirmed}}


def _comparison(compare: Any) -> dict[str, Any]:
    (kind, key), relation, (target, operand) = compare
    where = {**_field("key", key), "end": ""} if kind == "start" else _field(kind, key)
    against = _field("value", operand) if target == "value" else {target: operand}
    return {**where, "target": target, "op": relation, **against}


class ModelTests(WireTestCase):
    @given(st.lists(st.tuples(_compares, _branches, _branches), min_size=1, max_size=6))
    def test_transactions_match_the_model(self, transactions: list[Any]) -> None:
        """For any comparisons and operations, the results and the final state match the model."""
        self.setUp()
        model = Model()
        for compares, then, otherwise in transactions:
            body = {
                "compare": [_comparison(compare) for compare in compares],
                "then": [_document(operation) for operation in then],
                "else": [_document(operation) for operation in otherwise],
            }
            succeeded = all(model.holds(where, relation, *against) for where, relation, against in compares)
            results = model.do(then if succeeded else otherwise)
            told = self.answered(200, "POST", "/v1/txn", json.dumps(body).encode())
            self.assertEqual((succeeded, model.revision), (told["succeeded"], told["revision"]))
            self.assertEqual(results, [_plain(result) for result in told["results"]])
        self.assertEqual(
            [(key, r["value"], r["create_revision"], r["mod_revision"]) for key, r in sorted(model.keys.items())],
            [(key, r.value, r.create_revision, r.mod_revision) for key, r in self.node.state_machine.range()],
        )
        self.client.hang_up()


def _plain(result: dict[str, Any]) -> Any:
    """Convert the result of an operation to the form that the model returns."""
    if "put" in result:
        return result["put"]["version"]
    if "delete" in result:
        return result["delete"]["deleted"]
    return [_data(record) for record in result["get"]["kvs"]]


def _data(record: dict[str, Any]) -> bytes:
    return b64decode(record["value_base64"]) if "value_base64" in record else record["value"].encode()
