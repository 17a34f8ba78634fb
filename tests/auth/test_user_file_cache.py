"""The users of a running node while their file is edited."""

import errno
import os
import re
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest
from twisted.internet.defer import maybeDeferred
from twisted.internet.task import Clock
from twisted.logger import LogEvent, globalLogPublisher

from hraft.auth.user_file_cache import USER_FILE_POLL_SECONDS, UserFileCache
from hraft.auth.users import hash_token, line_of
from hraft.errors import BadUserFile, LoginNeeded
from hraft.kv.users import User
from hraft.net.certificates import is_owned_by_other_user
from tests.support.requirements import needs_posix

ADA = User("ada", "admin", tokens=(hash_token("token-1"),))
BOB = User("bob", "admin", tokens=(hash_token("token-2"),))


class Edited:
    """A file, and a node that looks at it."""

    def __init__(self, path: Path, *users: User) -> None:
        self.path = path
        self.clock = Clock()
        self.write(b"".join(line_of(user) + b"\n" for user in users))
        self.kept = UserFileCache(self.clock, str(path), maybeDeferred, maybeDeferred)
        self.kept.start()

    def write(self, data: bytes, mode: int = 0o600) -> None:
        self.path.with_suffix(".new").write_bytes(data)
        os.chmod(self.path.with_suffix(".new"), mode)
        os.replace(self.path.with_suffix(".new"), self.path)

    def wait(self) -> None:
        """Let the node notice a change, and that the file is complete."""
        for _ in range(2):
            self.clock.advance(USER_FILE_POLL_SECONDS)

    def knows(self, token: bytes) -> bool:
        try:
            found = self.kept.logins.user_of(b"Bearer " + token, "192.0.2.1")
        except LoginNeeded:
            return False
        if isinstance(found, User):
            return True
        outcome: list[object] = []
        found.addBoth(outcome.append)
        return isinstance(outcome[0], User)


@pytest.fixture
def logged() -> Iterator[list[LogEvent]]:
    events: list[LogEvent] = []
    globalLogPublisher.addObserver(events.append)
    yield events
    globalLogPublisher.removeObserver(events.append)


def errors_in(events: list[LogEvent]) -> list[str]:
    return [event["reason"] for event in events if event["log_level"].name == "error"]


def test_removed_user_who_is_also_in_the_cluster_is_a_warning(tmp_path: Path, logged: list[LogEvent]) -> None:
    """After `hraft users import`, a user who is removed from the file can still log in as the cluster's user."""
    edited = Edited(tmp_path / "users", ADA, BOB)
    edited.kept.logins.replace_cluster_users({"ada": ADA})
    edited.write(b"# no users\n")
    edited.wait()
    assert ["ada"] == [event["user"] for event in logged if "was removed" in event["log_format"]]


def test_changed_file_is_loaded(tmp_path: Path) -> None:
    """The node reloads the file by itself within seconds. Removed users lose access, and added users gain it."""
    edited = Edited(tmp_path / "users", ADA)
    assert (True, False) == (edited.knows(b"token-1"), edited.knows(b"token-2"))
    edited.write(line_of(BOB) + b"\n")
    edited.wait()
    assert (False, True) == (edited.knows(b"token-1"), edited.knows(b"token-2"))
    edited.write(line_of(ADA) + b"\n")
    edited.kept.look()  # As SIGHUP does.
    assert edited.knows(b"token-1")


@pytest.mark.scenario("O21")
def test_o21_a_mistake_changes_nothing(tmp_path: Path, logged: list[LogEvent]) -> None:
    """The mistake is logged once with its line, and the corrected file is loaded."""
    edited = Edited(tmp_path / "users", ADA)
    edited.write(line_of(BOB) + b"\n{}\n")
    for _ in range(3):
        edited.wait()
    assert (True, False) == (edited.knows(b"token-1"), edited.knows(b"token-2"))
    [reason] = errors_in(logged)
    assert "users, line 2:" in reason
    edited.write(line_of(BOB) + b"\n")
    edited.wait()
    assert edited.knows(b"token-2")


def test_a_file_that_could_not_be_opened_is_read_later(tmp_path: Path, logged: list[LogEvent]) -> None:
    """Otherwise a removed user could log in until the next change of the file."""
    edited = Edited(tmp_path / "users", ADA)
    edited.write(line_of(BOB) + b"\n")
    with patch("hraft.auth.users.read_regular_file", side_effect=OSError(errno.EMFILE, "Too many open files")):
        for _ in range(3):
            edited.wait()
    [reason] = errors_in(logged)
    assert "Too many open files" in reason
    edited.wait()
    assert not edited.knows(b"token-1")


def test_a_file_that_is_missing_at_only_one_poll_is_no_error(tmp_path: Path, logged: list[LogEvent]) -> None:
    """An editor may remove the file before it writes the new one."""
    edited = Edited(tmp_path / "users", ADA)
    edited.path.unlink()
    edited.clock.advance(USER_FILE_POLL_SECONDS)
    edited.write(line_of(BOB))
    edited.wait()
    assert [] == errors_in(logged)


def test_missing_file_keeps_the_users(tmp_path: Path, logged: list[LogEvent]) -> None:
    """Otherwise removing the file would either turn authentication off or lock all users out."""
    edited = Edited(tmp_path / "users", ADA)
    edited.path.unlink()
    for _ in range(3):
        edited.wait()
    assert edited.knows(b"token-1")
    assert 1 == len(errors_in(logged))
    edited.write(line_of(BOB))
    edited.wait()
    assert edited.knows(b"token-2")


@pytest.mark.scenario("O21")
@needs_posix
def test_o21_an_unusable_file_is_reported_until_it_is_corrected(tmp_path: Path) -> None:
    """Only the log would know otherwise that removed users still have access, and that the next start fails."""
    edited = Edited(tmp_path / "users", ADA)
    problems: list[str] = []
    edited.kept.report_to(problems.append)
    edited.write(line_of(BOB), 0o664)
    edited.wait()
    assert ["", f"{edited.path}: other users of this machine can write to it"] == [each.partition(" (")[0] for each in problems]
    edited.write(line_of(BOB))
    edited.wait()
    assert "" == problems[-1]


def test_empty_file_keeps_the_users(tmp_path: Path, logged: list[LogEvent]) -> None:
    """A copy to a full disk and a failed template leave such files. A comment shows that no user is wanted."""
    edited = Edited(tmp_path / "users", ADA)
    for data in (b"", b"\n \r\n", b"\xef\xbb\xbf"):
        edited.write(data)
        edited.wait()
        assert edited.knows(b"token-1")
    assert ["is empty"] * 3 == [re.findall("is empty", reason)[0] for reason in errors_in(logged)]
    edited.write(b"\xef\xbb\xbf# nobody may log in any more\r\n")
    edited.wait()
    assert not edited.knows(b"token-1")


def test_equal_users_have_equal_hashes(tmp_path: Path) -> None:
    """Operators compare nodes by them. Order and comments do not matter."""
    edited = Edited(tmp_path / "users", ADA, BOB)
    first = edited.kept.logins.users_hash
    for data, is_equal in ((line_of(BOB) + b"\n#\n" + line_of(ADA), True), (line_of(ADA), False)):
        edited.write(data)
        edited.wait()
        assert is_equal == (first == edited.kept.logins.users_hash)


def test_a_file_is_read_when_it_is_complete(tmp_path: Path) -> None:
    """The users whose lines are not written yet would be locked out."""
    edited = Edited(tmp_path / "users", ADA, BOB)
    with edited.path.open("wb") as file:
        for user in (BOB, ADA):
            file.write(line_of(user) + b"\n")
            file.flush()
            edited.clock.advance(USER_FILE_POLL_SECONDS)
            assert edited.knows(b"token-1") and edited.knows(b"token-2")
    edited.path.write_bytes(line_of(ADA))
    edited.wait()
    assert (True, False) == (edited.knows(b"token-1"), edited.knows(b"token-2"))


@needs_posix
def test_file_that_others_can_write_is_not_loaded(tmp_path: Path, logged: list[LogEvent]) -> None:
    """The file is loaded if other users can only read it, but the node reports that."""
    edited = Edited(tmp_path / "users", ADA)
    edited.write(line_of(BOB), 0o666)
    edited.wait()
    assert not edited.knows(b"token-2")
    assert "other users of this machine can write to it (mode 666)" in errors_in(logged)[0]
    edited.write(line_of(BOB), 0o644)
    edited.wait()
    assert edited.knows(b"token-2")
    assert any("other users of this machine can read it" in event.get("reason", "") for event in logged)


@needs_posix
def test_the_file_must_belong_to_root_or_the_user_of_the_node(tmp_path: Path, logged: list[LogEvent]) -> None:
    """It belongs to root or to the user of the node, as with ssh: its owner can become an admin."""
    with patch("os.geteuid", return_value=1000):
        assert [False, False, True] == [is_owned_by_other_user(owner) for owner in (0, 1000, 1001)]
    for is_his, count in ((False, 0), (True, 1)):
        with patch("hraft.auth.user_file_cache.is_owned_by_other_user", return_value=is_his):
            Edited(tmp_path / "users", ADA)
        assert count == sum("another user" in event["log_format"] for event in logged)


@needs_posix
def test_a_bad_file_at_the_start(tmp_path: Path) -> None:
    """The start fails, because the node would otherwise reject all users or accept all."""
    for data, mode, reason in ((b"{}", 0o600, "line 1"), (line_of(ADA), 0o622, "other users of this machine can write to it")):
        path = tmp_path / "users"
        path.write_bytes(data)
        os.chmod(path, mode)
        with pytest.raises(BadUserFile, match=reason):
            UserFileCache(Clock(), str(path), maybeDeferred, maybeDeferred)
    os.mkfifo(tmp_path / "pipe", 0o600)
    with pytest.raises(BadUserFile, match="it is a pipe, a socket or a device; use a regular file"):
        # It would delay the start until it has a writer.
        UserFileCache(Clock(), str(tmp_path / "pipe"), maybeDeferred, maybeDeferred)
    with pytest.raises(BadUserFile, match="No such file"):
        UserFileCache(Clock(), str(tmp_path / "none"), maybeDeferred, maybeDeferred)


def test_stop_ends_all_timers(tmp_path: Path) -> None:
    """A node that has stopped has no timer."""
    edited = Edited(tmp_path / "users", ADA)
    edited.kept.stop()
    edited.kept.look()
    assert [] == edited.clock.getDelayedCalls()
