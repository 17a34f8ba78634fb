"""Keeps the users of the user file in memory, and reloads them when the file changes."""

import errno
from collections.abc import Callable
from typing import TypeAlias

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from hraft.auth.logins import Logins, RunInThread
from hraft.auth.users import Stamp, read_users, stamp_of
from hraft.errors import BadUserFile, format_error
from hraft.kv.users import User
from hraft.net.certificates import is_owned_by_other_user
from hraft.net.secrets import WRITABLE_BY_OTHERS, exposure

_log = Logger(namespace="hraft.auth.logins")

#: The interval at which the user file is polled. A changed file is read once it has stayed unchanged for one interval.
USER_FILE_POLL_SECONDS = 1.0
#: The result of polling the user file: its stamp, and its users or the error. The stamp is None if the file is missing or
#: `os.stat` fails for another reason. The second item is None if the file may still be being written.
_Found: TypeAlias = tuple[Stamp | None, dict[str, User] | BadUserFile | None]


class UserFileCache:
    """Loads the user file, polls it in a thread, and reloads it when it changes.

    If a new version of the file is invalid, the error is logged, and the previous users stay in effect. The constructor raises
    BadUserFile if the file is invalid at startup.
    """

    def __init__(self, clock: IReactorTime, path: str, run_in_thread: RunInThread, run_hashing: RunInThread) -> None:
        self.path = path
        self._clock = clock
        self._run_in_thread = run_in_thread
        #: The version of the file that was last loaded or rejected.
        self._stamp: Stamp | None = stamp_of(path)
        #: The version that was most recently noticed as new. It differs from `_stamp` while a change has been noticed but not yet
        #: read.
        self._last_stamp: Stamp | None = self._stamp
        users = _checked(path, self._stamp)
        self.logins = Logins(users, run_hashing, clock.seconds)
        #: The reason why the current version of the file could not be loaded, or "" if it is loaded.
        self.problem = ""
        self._report: Callable[[str], object] = lambda problem: None
        self._timer: IDelayedCall | None = None
        self._is_looking = False
        self._is_stopped = False
        self._warn(self._stamp, users)

    def start(self) -> None:
        """Schedule the next check."""
        self._timer = self._clock.callLater(USER_FILE_POLL_SECONDS, self._look, False)

    def stop(self) -> None:
        """Stop checking the file."""
        self._is_stopped = True
        self._stop_timer()

    def look(self) -> None:
        """Read the file now if it has changed."""
        self._look(True)

    def report_to(self, report: Callable[[str], object]) -> None:
        """Call `report` with the `problem` now, and whenever it changes."""
        self._report = report
        report(self.problem)

    def _look(self, is_complete: bool) -> None:
        """Poll the file in a thread, and reload it if it has changed. Does nothing during another poll, or after `stop`.

        If `is_complete` is true, a changed file is read at once. Otherwise, it is read only if it is the same as at the previous
        poll, because another process may still be writing it.
        """
        self._stop_timer()
        if self._is_looking or self._is_stopped:
            return
        self._is_looking = True
        looking: Deferred[_Found | None] = self._run_in_thread(
            _read_if_changed, self.path, self._stamp, self._last_stamp, is_complete
        )
        looking.addCallback(self._found).addErrback(self._reload_failed).addBoth(self._check_finished)

    def _found(self, found: _Found | None) -> None:
        if found is None or self._is_stopped:
            return
        self._last_stamp, users = found
        if users is None:
            return
        self._stamp = self._last_stamp
        if isinstance(users, BadUserFile):
            raise users
        assert self._stamp is not None
        removed = self.logins.file_users.keys() - users.keys()
        self.logins.replace(users)
        self._set_problem("")
        for name in sorted(filter(self.logins.user_called, removed)):
            words = "{path}: {user} was removed, but a cluster user with this name can still log in; see `hraft users list`"
            _log.warn(words, path=self.path, user=name)
        _log.info("{path}: reloaded the user file, {count} users", path=self.path, count=len(users))
        self._warn(self._stamp, users)

    def _reload_failed(self, failure: Failure) -> None:
        reason = format_error(failure.value)
        is_repeated = reason == self.problem and self._stamp != self._last_stamp
        self._set_problem(reason)
        if not is_repeated:
            _log.error("could not reload the users, continuing with the old ones: {reason}", reason=reason)

    def _set_problem(self, problem: str) -> None:
        self.problem = problem
        self._report(problem)

    def _check_finished(self, _: object) -> None:
        self._is_looking = False
        if not self._is_stopped:
            self.start()

    def _stop_timer(self) -> None:
        timer, self._timer = self._timer, None
        if timer is not None and timer.active():
            timer.cancel()

    def _warn(self, stamp: Stamp, users: dict[str, User]) -> None:
        if reason := exposure(stamp.mode):
            _log.warn("{path}: {reason}", path=self.path, reason=reason)
        if is_owned_by_other_user(stamp.owner):
            words = "{path}: it belongs to another user ({owner}), who could make anyone an admin; run chown on it"
            _log.warn(words, path=self.path, owner=stamp.owner)
        if not any(user.role == "admin" for user in users.values()):
            _log.warn("{path}: no user is an admin, so no user can add nodes or take backups", path=self.path)


def _read_if_changed(path: str, known: Stamp | None, last: Stamp | None, is_complete: bool) -> _Found | None:
    """Poll the user file, and return its stamp with the new users or the error (see `_Found`).

    Return None if the file still has the stamp `known`, which was already loaded or rejected. So each error is logged only once.
    `last` is the stamp from the previous poll. A file that differs from `last` may be half written, and is read only if
    `is_complete` is true.
    """
    try:
        stamp = stamp_of(path)
    except BadUserFile as error:
        if known is None:
            return None
        return None, error if last is None or is_complete else None
    if stamp == known:
        return None
    if stamp != last and not is_complete:
        return stamp, None
    try:
        return stamp, _checked(path, stamp, may_be_empty=False)
    except BadUserFile as error:
        if isinstance(error.__cause__, OSError) and error.__cause__.errno in (errno.EMFILE, errno.ENFILE):
            # File descriptors have run out, so the file itself may be valid. Raising leaves its stamp unrecorded, so that the
            # next poll reads the file again.
            raise
        return stamp, error


def _checked(path: str, stamp: Stamp, may_be_empty: bool = True) -> dict[str, User]:
    if stamp.mode & WRITABLE_BY_OTHERS:
        raise BadUserFile(f"{path}: {exposure(stamp.mode)}")
    return read_users(path, may_be_empty)
