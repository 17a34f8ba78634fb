"""The slow tests that belong to tests/cli/security/test_users.py."""

from __future__ import annotations

from pathlib import Path

import pytest

from hraft.auth.users import hash_token, is_password, read_users
from hraft.kv.users import Rule, User
from tests.cli.cli_doubles import run as ask
from tests.cli.security.users_cases import SiteClient, file, run
from tests.support.users_doubles import SharedUsers, basic

#: The fixtures that pytest must find in this module.
__all__ = ["file"]


def test_a_user_from_beginning_to_end(file: str) -> None:
    """Added, given a token, another password, shown, and removed."""
    assert "added ada" in run("add", file, "ada", "--role", "admin", stdin="sesame street\n")
    run("add", file, "web", "--role", "write", "--write", "web/", "--read", "shared/", "--no-password")
    token = run("token", file, "web").strip()
    users = read_users(file)
    assert is_password(b"sesame street", users["ada"].password or "")
    assert User("web", "write", None, (hash_token(token),), (Rule(b"web/", "write"), Rule(b"shared/", "read"))) == users["web"]
    run("passwd", file, "ada", stdin="open sesame\n")
    assert is_password(b"open sesame", read_users(file)["ada"].password or "")
    password_file = Path(file).with_name("password")
    password_file.touch(0o600)
    password_file.write_text("sesame close\n")
    run("passwd", file, "ada", "--password-file", str(password_file))
    assert is_password(b"sesame close", read_users(file)["ada"].password or "")
    run("token", file, "web", "--revoke")
    assert () == read_users(file)["web"].tokens
    assert "write web/*, read shared/*" in run("list", file)
    run("remove", file, "web")
    assert ["ada"] == list(read_users(file))


@pytest.mark.parametrize(
    ("words", "stdin", "reason"),
    [
        (("add", "{}", "ada", "--role", "read"), "sesame street\n", "already exists"),
        (("add", "{}", "a:b", "--role", "read"), "sesame street\n", "colons"),
        (("add", "{}", "bob", "--role", "read"), "short\n", "at least 8 characters, not 5"),
        (("add", "{}", "bob", "--role", "read"), "", "stdin: its first line must be"),
        (("add", "{}", "bob", "--role", "admin", "--read", "a"), "", "an admin has access to all keys"),
        (("add", "{}", "bob", "--role", "read", "--write", "a"), "", "--role read cannot have --write"),
        (("add", "{}", "bob", "--role", "write", "--write", ""), "", "an empty --write allows all keys"),
        (("remove", "{}", "bob"), "", "user 'bob' does not exist"),
        (("passwd", "{}", "bob"), "sesame street\n", "user 'bob' does not exist"),
        (("token", "{}", "bob"), "", "user 'bob' does not exist"),
        (("list", "{}.none"), "", "cannot be read"),
    ],
)
def test_refusals_leave_the_file_unchanged(file: str, words: tuple[str, ...], stdin: str, reason: str) -> None:
    """One line each, and the file is as it was."""
    run("add", file, "ada", "--role", "admin", stdin="sesame street\n")
    before = Path(file).read_bytes()
    said = run(*(word.replace("{}", file) for word in words), stdin=stdin, code=2)
    assert reason in said and 1 == said.count("\n")
    assert before == Path(file).read_bytes()


@pytest.mark.parametrize(
    ("password", "reason"),
    [
        ('"sesame street"', "is in quotation marks"),
        ("sesame\u200bstreet", "characters that cannot be typed"),
        ("sesame\udcfcstreet", "is not UTF-8 text"),
    ],
)
def test_passwords_that_are_hard_to_type(file: str, password: str, reason: str, tmp_path: Path) -> None:
    """They may come from an editor, or from a generator of passwords. Programs with the same file can log in."""
    path = tmp_path / "password"
    path.touch(0o600)
    path.write_bytes(password.encode("utf-8", "surrogateescape"))
    assert reason in run("add", file, "ada", "--role", "read", "--password-file", str(path))
    kept = read_users(file)["ada"].password
    assert kept is not None and is_password(password.encode("utf-8", "surrogateescape"), kept)


class TestCluster:
    def test_a_user_from_beginning_to_end(self) -> None:
        """The password is sent to the node, which only passes on its hash."""
        site = SharedUsers()
        client = SiteClient(site)

        def say(*words: str, stdin: bytes = b"", code: int = 0, client: SiteClient = client) -> str:
            result, said = ask(client, "users", *words, stdin=stdin)
            assert code == result.exit_code, result.output
            return said

        assert "added bob\n" == say(
            "add", "bob", "--role", "write", "--write", "web/", "--read", "\udcff", stdin=b"sesame street\n"
        )
        assert (Rule(b"web/", "write"), Rule(b"\xff", "read")) == site.node.state_machine.users["bob"].rules
        own = SiteClient(site, basic("bob", "sesame street"))
        assert "changed the password of bob\n" == say("passwd", "bob", stdin=b"open sesame\r\n", client=own)
        assert [401, 200] == [site.login("bob", password) for password in ("sesame street", "open sesame")]
        say("password", "bob", stdin=b"s\xe9same street\n")
        assert is_password(b"s\xe9same street", site.node.state_machine.users["bob"].password or "")
        assert "changed bob\n" == say("change", "bob", "--role", "read", "--all-keys")
        token = say("token", "bob").strip()
        assert "bob\tread\tall\tyes\t1\tcluster" in say("list").splitlines()
        assert 200 == site.ask("GET", "/v1/kv/web/a", Authorization=f"Bearer {token}").status
        say("token", "bob", "--revoke")
        assert 401 == site.ask("GET", "/v1/kv/web/a", Authorization=f"Bearer {token}").status
        assert "removed bob\n" == say("remove", "bob")
        say("remove", "bob", code=1)
        assert {} == site.node.state_machine.users

    def test_users_of_a_file_move(self, file: str) -> None:
        """All at once, with their passwords and tokens; it can be repeated, and never changes a user of the cluster."""
        site = SharedUsers()
        run("add", file, "ada", "--role", "admin", stdin="sesame street\n")
        run("add", file, "web", "--role", "write", "--write", "web/", "--no-password")
        result, said = ask(SiteClient(site), "users", "import", file)
        assert (0, "added ada\nadded web\n") == (result.exit_code, said)
        assert 200 == site.login("ada", "sesame street")
        assert 0 == ask(SiteClient(site), "users", "import", file)[0].exit_code
        run("passwd", file, "ada", stdin="open sesame\n")
        result, _ = ask(SiteClient(site), "users", "import", file)
        assert (1, 200) == (result.exit_code, site.login("ada", "sesame street"))
        assert "the cluster already has a different user named ada" in result.stderr
