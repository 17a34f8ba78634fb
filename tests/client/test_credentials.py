"""Credentials of the client, and rejected logins."""

import copy
import os
import pickle

import pytest
from click.testing import CliRunner

from hraft.cli.main import main
from hraft.cli.session import credentials_of
from hraft.client.credentials import Credentials, read_credentials
from hraft.client.errors import Forbidden, LoginNeeded, Unavailable
from hraft.net.addresses import parse_address
from hraft.server.cluster.join_client import ask_over_http
from tests.client.client_cases import ClientTestCase, client_on
from tests.support.fake_cluster import Response
from tests.support.requirements import needs_posix

TOKEN = Credentials.of_token("token-1")


class CredentialTests(ClientTestCase):
    """The Authorization header, and the errors for missing permissions."""

    def test_each_request_has_credentials(self) -> None:
        """Reads, writes, sessions and watches have the header, also after a redirect to the leader."""
        client = self.new_client(credentials=TOKEN)
        client._caller.endpoints.prefer(client._caller.endpoints.urls[1])
        self.done(client.put("a", "1"))
        self.done(client.get("a"))
        self.done(client.lease(5))
        watch = client.watch("a")
        watching = self.begin(watch.__anext__())
        self.cluster.advance(0)
        self.assertGreater(len({received.node for received in self.cluster.received}), 1)
        self.assertEqual({"Bearer token-1"}, {received.headers.get("authorization") for received in self.cluster.received})
        watch.close()
        watching.addErrback(lambda _: None)

    def test_redirects_do_not_leave_tls(self) -> None:
        """Credentials are not sent to a member without TLS if the configured endpoints have it."""
        client = client_on(self.cluster, "https://node0:11000", credentials=TOKEN)
        error = self.fails(Unavailable, client.status("http://node0:11000"))
        self.assertIn("has no TLS", str(error))
        self.assertEqual([], self.cluster.received)

    def test_without_any(self) -> None:
        """Without credentials there is no header."""
        self.done(self.client.put("a", "1"))
        self.assertEqual({None}, {received.headers.get("authorization") for received in self.cluster.received})

    def test_being_turned_away_is_final(self) -> None:
        """A rejected login is not retried: it would count as another wrong login."""
        for status, code, kind in (
            (401, "unauthorized", LoginNeeded),
            (403, "forbidden", Forbidden),
            (403, "host_not_allowed", Forbidden),
        ):
            self.cluster.received.clear()
            self.cluster.faults.append(self.cluster.say(status, code))
            error = self.fails(kind, self.client.get("a"))
            self.assertEqual((status, code, 1), (error.status, error.code, len(self.cluster.received)))

    def test_a_login_that_was_not_checked_is_repeated(self) -> None:
        """The node is busy, or other programs at this address use wrong passwords."""
        for status, code in ((503, "logins_busy"), (429, "too_many_logins")):
            self.cluster.faults.append(self.cluster.say(status, code, "not done"))
            self.done(self.client.put("a", "1"), 5.0)

    def test_rejected_watch(self) -> None:
        """A watch without permission ends with that error instead of trying other nodes."""
        self.cluster.faults.append(self.cluster.say(401, "unauthorized"))
        self.fails(LoginNeeded, self.client.watch("a").__anext__())


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({"TOKEN": "token-1"}, TOKEN),
        ({"TOKEN_FILE": "secret"}, TOKEN),
        ({"USER": "ada", "PASSWORD": "sesame"}, Credentials.of_password("ada", "sesame")),
        ({"USER": "ada", "PASSWORD_FILE": "secret"}, Credentials.of_password("ada", "token-1")),
        ({"TOKEN_FILE": "", "TOKEN": ""}, None),
    ],
)
def test_clients_and_the_command_read_the_same_variables(variables, expected, tmp_path, monkeypatch):
    """An environment that works in a shell works for a program."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "secret").write_text("token-1\n")
    (tmp_path / "secret").chmod(0o600)
    for name, value in variables.items():
        monkeypatch.setenv(f"HRAFT_{name}", value)
    used = []
    monkeypatch.setattr("hraft.cli.session.run_blocking", lambda session, credentials, body: used.append(credentials))
    CliRunner().invoke(main, ["get", "a"])
    assert [expected, expected] == [*used, Credentials.from_environment()]


def test_a_client_does_not_read_the_stdin_of_its_program(monkeypatch):
    """It inherits the variable from `hraft lock`, which has read the token."""
    monkeypatch.setenv("HRAFT_TOKEN_FILE", "-")
    assert Credentials.from_environment() is None


class ChangedFileTests(ClientTestCase):
    """A client whose token is from a file, at nodes that accept only the token `valid`."""

    @pytest.fixture(autouse=True)
    def _path(self, tmp_path):
        self.path = tmp_path / "token"
        self.path.touch(0o600)
        self.path.write_text("old")

    def setUp(self):
        super().setUp()
        self.client = self.new_client(credentials=read_credentials(str(self.path)))
        self.valid, self.refusal = "old", (401, "unauthorized")
        answer = self.cluster.answer

        def check_token(received):
            is_valid = received.headers["authorization"] == f"Bearer {self.valid}"
            return answer(received) if is_valid else Response(self.refusal[0], {"code": self.refusal[1], "outcome": "not done"})

        self.cluster.answer = check_token
        self.done(self.client.put("a", "1"))
        self.cluster.received.clear()

    def change_token(self):
        self.path.write_text("new")
        self.valid = "new"

    def sent_tokens(self):
        return [received.headers["authorization"].removeprefix("Bearer ") for received in self.cluster.received]

    def test_a_refused_write_is_done_once_with_the_new_token(self):
        self.change_token()
        self.done(self.client.put("a", "2"))
        self.assertEqual(2, self.done(self.client.get("a")).version)
        self.assertEqual(["old", "new", "new"], self.sent_tokens())

    def test_a_node_that_cannot_check_the_old_token_gets_the_new_one(self):
        self.refusal = 503, "logins_busy"
        self.change_token()
        self.done(self.client.get("a"))

    def test_a_watch_begins_with_the_new_token(self):
        self.change_token()
        watch = self.client.watch("a", since=0)
        self.addCleanup(watch.close)
        self.assertEqual(1, self.done(watch.__anext__()).revision)

    def test_a_joining_node_uses_the_new_token(self):
        self.change_token()
        ask = ask_over_http(self.client._caller)
        self.assertEqual(200, self.done(ask(parse_address(self.cluster.nodes[0].removeprefix("http://")), "/v1/kv/a", None)).code)

    def test_a_wrong_new_token_fails_at_once(self):
        self.change_token()
        self.valid = "neither"
        self.fails(LoginNeeded, self.client.get("a"))
        self.assertEqual(["old", "new"], self.sent_tokens())

    @needs_posix
    def test_nothing_is_repeated_without_a_new_token(self):
        self.valid = "new"
        for damage in (lambda: None, lambda: self.path.write_text(""), self.path.unlink, lambda: os.mkfifo(self.path)):
            damage()
            self.cluster.received.clear()
            self.fails(LoginNeeded, self.client.get("a"))
            self.assertEqual(["old"], self.sent_tokens())


class TestCredentialsFromFiles:
    @pytest.fixture
    def path(self, tmp_path, monkeypatch):
        monkeypatch.chdir(tmp_path)
        (tmp_path / "secret").touch(0o600)
        (tmp_path / "secret").write_text("token-1")
        return tmp_path / "secret"

    def test_they_are_like_those_without_a_file(self, path):
        found = read_credentials("secret")
        assert {TOKEN} == {found}
        assert "Credentials()" == repr(found)

    @pytest.mark.parametrize("copied", [copy.copy, copy.deepcopy, lambda found: pickle.loads(pickle.dumps(found))])
    def test_a_copy_finds_the_file_from_another_directory(self, path, copied):
        found = copied(read_credentials("secret"))
        os.chdir("/")
        path.write_text("token-2")
        assert TOKEN == found
        assert Credentials.of_token("token-2") == found._read_again()

    def test_a_password_file_is_read_again(self, path, monkeypatch):
        monkeypatch.setenv("HRAFT_USER", "ada")
        monkeypatch.setenv("HRAFT_PASSWORD_FILE", "secret")
        found = [Credentials.from_environment(), credentials_of("ada", "secret", None)]
        path.write_text("open:sesame")
        assert [Credentials.of_password("ada", "open:sesame")] * 2 == [each._read_again() for each in found]

    @needs_posix
    def test_a_descriptor_is_not_read_again(self, path):
        """Its number may belong to another file by then."""
        with path.open() as file:
            found = read_credentials(f"/dev/fd/{file.fileno()}")
            path.write_text("token-2")
            assert TOKEN == found._read_again()
