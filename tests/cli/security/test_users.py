"""`hraft users`, and how the command gets its credentials.

No secret is passed on a command line, or printed unless the user asks for it.
"""

from __future__ import annotations

import io
import os
from contextlib import redirect_stderr
from pathlib import Path
from typing import Any

import pytest

from hraft.auth.users import new_token, read_users
from hraft.cli import main
from hraft.cli.printing import Printing
from hraft.cli.session import Session, credentials_of
from hraft.client.credentials import Credentials, read_credentials
from hraft.client.errors import LoginNeeded
from hraft.client.wire.messages import Response
from hraft.errors import BadUserFile
from hraft.kv.users import Rule
from tests.cli.cli_doubles import run as ask
from tests.cli.security.users_cases import SiteClient, file, run
from tests.support.requirements import needs_posix
from tests.support.users_doubles import SharedUsers

#: The fixtures that pytest must find in this module.
__all__ = ["file"]


@pytest.mark.scenario("O11")
@needs_posix
def test_o11_the_file_is_private_and_has_no_secrets(file: str) -> None:
    """A file for its owner alone, without the secrets, which nothing that is printed has either."""
    said = run("add", file, "ada", "--role", "admin", stdin="sesame street\n") + run("list", file)
    token = run("token", file, "ada").strip()
    assert 0o600 == os.stat(file).st_mode & 0o777
    assert "sesame" not in said + Path(file).read_text() and token not in Path(file).read_text()
    assert ["users"] == os.listdir(os.path.dirname(file))


def test_the_last_admin(file: str) -> None:
    """Removing the last admin causes a warning. No user could add nodes afterwards, which would be noticed late."""
    for name, role in (("ada", "admin"), ("bob", "admin"), ("web", "read"), ("eve", "read")):
        run("add", file, name, "--role", role, "--no-password")
    assert "no user is an admin" not in run("remove", file, "bob")
    assert "removed ada" in (said := run("remove", file, "ada")) and "no user is an admin now" in said
    assert "no user is an admin" not in run("remove", file, "eve")


@pytest.mark.scenario("O11")
def test_o11_a_password_in_the_wrong_place_is_not_shown(file: str) -> None:
    """Other programs take the password after the user name or after a colon, so users may type it there."""
    for words in (("ada", "tulip-99"), ("ada:tulip-99",), ("ada", "--password=tulip-99")):
        assert "tulip" not in run("add", file, *words, "--role", "read", "--no-password", code=2)
    with pytest.raises(BadUserFile, match="--user takes a name without a colon") as caught:
        credentials_of("ada:tulip-99", None, None)
    assert "tulip" not in str(caught.value)


def test_tokens_are_bounded(file: str) -> None:
    """Every login is compared with each token."""
    run("add", file, "web", "--role", "read", "--no-password")
    for _ in range(16):
        run("token", file, "web")
    assert "which is the limit" in run("token", file, "web", code=2)


def test_no_option_takes_a_secret() -> None:
    """Any user who may list processes could read it."""
    names = {name for parameter in main.params for name in parameter.opts}
    assert {"--password", "--token"}.isdisjoint(names)


class TestCluster:
    """Without a file, the node is asked, and all nodes know the user."""

    @pytest.mark.parametrize(
        ("words", "rules"),
        [
            (("--role", "read"), (Rule(b"web/", "read"),)),
            (("--role", "write"), (Rule(b"web/", "write"),)),
            (("--role", "read", "--read", "a/"), (Rule(b"a/", "read"),)),
            (("--role", "write", "--all-keys"), None),
            (("--role", "admin"), None),
        ],
    )
    def test_only_an_explicit_change_gives_more_keys(self, file: str, words: tuple[str, ...], rules: Any) -> None:
        """In the cluster and in a file. The command says so if the limits remain."""
        site = SharedUsers()
        for where in ((), (file,)):
            ask(SiteClient(site), "users", "add", *where, "bob", "--role", "write", "--write", "web/", "--no-password")
            result, _ = ask(SiteClient(site), "users", "change", *where, "bob", *words)
            bob = (read_users(file) if where else site.node.state_machine.users)["bob"]
            assert (0, words[1], rules) == (result.exit_code, bob.role, bob.rules)
            assert (rules is not None and len(words) == 2) == ("still limited" in result.stderr)
        assert "cannot be combined" in run("change", file, "bob", "--role", "read", "--read", "a/", "--all-keys", code=2)

    def test_what_the_file_of_the_node_has(self) -> None:
        """The user file of a node takes precedence, so changing the cluster's user of the same name has no effect there."""
        site = SharedUsers()
        for words, stdin in ((("add", "reader", "--role", "read"), b"sesame street\n"), (("remove", "reader"), b"")):
            result, _ = ask(SiteClient(site), "users", *words, stdin=stdin)
            assert "user file also has a user reader" in result.stderr

    def test_a_forgotten_name(self, file: str) -> None:
        """The path of the user file is not mistaken for the user name."""
        run("add", file, "ada", "--role", "admin", "--no-password")
        for words in (("remove", file), ("add", file, "--role", "read"), ("passwd", file)):
            assert "the name of the user is missing" in run(*words, code=2)


class TestSingleTokens:
    @pytest.fixture(params=["cluster", "file"])
    def token(self, request, file):
        """`hraft users token` for bob, who is in the cluster or in a file."""
        client, where = SiteClient(SharedUsers()), (file,) if request.param == "file" else ()
        ask(client, "users", "add", *where, "bob", "--role", "read", "--no-password")
        return lambda *words: ask(client, "users", "token", *where, "bob", *words)

    def test_a_token_is_revoked_by_its_id_or_its_file(self, token, tmp_path):
        made = [token()[1] for _ in range(3)]
        ids = token("--list")[1].split()
        path = tmp_path / "old.token"
        path.touch(0o600)
        path.write_text(made[2])
        token("--revoke-id", ids[0])
        assert ids[1:] == token("--list")[1].split()
        token("--revoke-file", str(path))
        assert [ids[1]] == token("--list")[1].split()

    @pytest.mark.parametrize(
        ("words", "reason"),
        [
            (("--revoke-id", "0123456789ab"), "has no token with this id"),
            (("--revoke-id", "hraft_hunter22"), "12 hexadecimal digits"),
            (("--revoke-id", ""), "12 hexadecimal digits"),
            (("--revoke-file", "hraft_hunter22"), "there is no such file"),
            (("--revoke", "--revoke-id", "0123456789ab"), "only one of"),
        ],
    )
    def test_a_mistake_changes_no_token(self, token, words, reason):
        token()
        before = token("--list")[1]
        result, _ = token(*words)
        assert 0 != result.exit_code
        assert reason in result.stderr
        assert "hunter22" not in result.stderr
        assert before == token("--list")[1]

    def test_the_hash_of_a_password_is_not_sent_as_the_id_of_a_token(self, token, tmp_path):
        path = tmp_path / "login"
        path.touch(0o600)
        path.write_text("bob:hunter22")
        result, _ = token("--revoke-file", str(path))
        assert "contains a password" in result.stderr
        assert "hunter22" not in result.stderr

    @pytest.mark.parametrize(
        ("words", "status", "code"), [(["--list"], 405, "method_not_allowed"), (["--revoke-id", "0" * 12], 404, "not_found")]
    )
    def test_a_node_of_an_earlier_release_is_named(self, words, status, code):
        class EarlierRelease(SiteClient):
            async def call(self, request):
                return Response("http://a:1", status, {}, b'{"code":"%b"}' % code.encode())

        result, _ = ask(EarlierRelease(None), "users", "token", "bob", *words)
        assert "http://a:1 runs an earlier release" in result.stderr


class TestCredentials:
    """Where the command finds its credentials."""

    def test_from_files(self, tmp_path: Path) -> None:
        """A token, user:password, or the password of a user that was named."""
        path = tmp_path / "secret"
        for text, user, expected in (
            ("token-1\nmore\n", None, Credentials.of_token("token-1")),
            ("ada:sesame:x\r\n", None, Credentials.of_password("ada", "sesame:x")),
        ):
            path.write_text(text)
            path.chmod(0o600)
            assert expected == credentials_of(user, None, str(path))
        assert Credentials.of_password("bob", "ada:sesame:x") == credentials_of("bob", str(path), None)

    def test_from_the_environment(self, monkeypatch: Any) -> None:
        """For scripts, which cannot answer a prompt."""
        assert credentials_of(None, None, None) is None
        monkeypatch.setenv("HRAFT_TOKEN", "token-1")
        assert Credentials.of_token("token-1") == credentials_of(None, None, None)
        monkeypatch.setenv("HRAFT_PASSWORD", "sesame\n")
        assert Credentials.of_password("ada", "sesame") == credentials_of("ada", None, None)
        monkeypatch.delenv("HRAFT_PASSWORD")
        with pytest.raises(BadUserFile, match="set HRAFT_PASSWORD"):
            credentials_of("ada", None, None)

    @pytest.mark.scenario("O11")
    @needs_posix
    def test_o11_mistakes_show_no_secret(self, tmp_path: Path) -> None:
        """No error message and no `repr` contains the secret. A credentials file that others can read is rejected."""
        path = tmp_path / "secret"
        for text, mode, reason in (
            ("hunter22", 0o644, "chmod 600"),
            ("hunter22", 0o644, "chmod 600"),
            ("hunter22 x", 0o600, "spaces"),
            ("\nhunter22", 0o600, "is empty"),
            ('"hunter22"', 0o600, "in quotation marks"),
            ('"ada:hunter22"', 0o600, "in quotation marks"),
        ):
            path.write_text(text)
            path.chmod(mode)
            with pytest.raises(BadUserFile, match=reason) as caught:
                read_credentials(str(path))
            assert "hunter22" not in str(caught.value)
        assert "hunter22" not in repr(Credentials.of_token("hunter22"))

    @pytest.mark.parametrize(
        ("credentials", "doubt"),
        [
            (Credentials.of_password("ada", '"sesame"'), "the password is in quotation marks"),
            (Credentials.of_password("ada", "s\udce9same"), "the password is not UTF-8 text"),
            (Credentials.of_token("hraft_abc"), "the token is incomplete"),
            (Credentials.of_token(new_token()), ""),
            (Credentials.of_token("token-1"), ""),
            (Credentials.of_password("ada", "sesame"), ""),
        ],
    )
    def test_why_they_may_be_wrong(self, credentials: Credentials, doubt: str) -> None:
        """They are sent all the same, because the user may have exactly this password or token."""
        assert credentials._doubt.startswith(doubt) and bool(credentials._doubt) == bool(doubt)
        session = Session(Printing(False), "http://localhost:1", 1.0)
        session.credentials = credentials
        with redirect_stderr(io.StringIO()) as printed, pytest.raises(SystemExit):
            session.fail(LoginNeeded("wrong user, password or token", "unauthorized", 401, {}))
        assert printed.getvalue().endswith(f"; {credentials._doubt}\n" if doubt else "token (unauthorized)\n")
