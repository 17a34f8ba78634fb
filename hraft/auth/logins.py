"""Authenticates requests by their Authorization header.

    Authorization: Basic base64(user:password)        the password is hashed in a thread
    Authorization: Bearer <token>

Successful logins are cached until the user changes, so that a password is not hashed for each request. The cache contains a keyed
digest of the header, and never the header itself.
"""

from __future__ import annotations

import errno
import secrets
from base64 import b64decode
from collections import Counter, OrderedDict
from collections.abc import Callable, Hashable, Mapping
from hashlib import blake2b
from ipaddress import IPv6Address, ip_address
from math import ceil
from threading import Lock
from typing import Any, Final, TypeAlias, TypeVar

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from hraft.auth.users import NOBODYS, Stamp, hash_of, hash_password, hash_token, is_password, read_users, stamp_of
from hraft.errors import BadUserFile, LoginMissing, LoginNeeded, LoginsBusy, TooManyLogins, in_words
from hraft.kv.users import User
from hraft.net.certificates import is_anothers
from hraft.net.secrets import WRITABLE_BY_OTHERS, exposure

#: Length of an Authorization header.
LOGIN_BYTES = 2048
#: Correct and wrong logins that are cached, so that a password is not hashed for each request.
LOGINS_KEPT_COUNT = 4096
#: Passwords that wait to be hashed, in all and for one client.
LOGINS_WAITING_COUNT = 64
LOGINS_WAITING_PER_CLIENT_COUNT = 8
#: Failed logins before a client has to wait, and the seconds after which one of them is forgiven: for one user from one address,
#: and for one address. A login that is cached as valid never waits.
FAILED_LOGINS_OF_USER_COUNT, FAILED_LOGIN_OF_USER_SECONDS = 10, 6.0
FAILED_LOGINS_OF_ADDRESS_COUNT, FAILED_LOGIN_OF_ADDRESS_SECONDS = 50, 2.0
#: How long a wrong password moves its address back in the queue. Much longer than the above: in a flood from many addresses, each
#: of them has its turn only now and then, and must not look clean by that time.
WRONG_PASSWORD_SECONDS = 600.0
#: How often a failed login of an address is logged at most.
FAILED_LOGIN_LOG_SECONDS = 60.0
#: Addresses, and users at addresses, whose failures are counted. When there are more, the oldest is forgotten.
FAILED_LOGINS_KEPT_COUNT = 8192
#: A node whose state may be older than this asks the leader before it lets a user of the cluster in, who may have been removed.
USERS_AGE_SECONDS = 1.0
#: How often the user file is checked for changes. A changed file is read when it has not changed for as long.
USER_FILE_LOOK_SECONDS = 1.0


# --- failed logins ----------------------------------------------------------------------------------
#
# Failed logins are counted for each user at each address and for each address, and the counts decrease with time. They are never
# counted for a user alone, because anyone could then lock a user out.


class _Counts:
    """A count for each key, which decreases by one every `seconds_each`. Keeps only the most recent keys."""

    def __init__(self, most: int, seconds_each: float) -> None:
        self._most = most
        self._seconds_each = seconds_each
        #: When the count of each key will be 0.
        self._empty_at: OrderedDict[Hashable, float] = OrderedDict()

    def count(self, key: Hashable, now: float) -> float:
        return max(0.0, self._empty_at.get(key, 0.0) - now) / self._seconds_each

    def wait_seconds(self, key: Hashable, now: float) -> float:
        """Return the time until the next login is allowed."""
        return max(0.0, self.count(key, now) + 1 - self._most) * self._seconds_each

    def add(self, key: Hashable, now: float, number: int = 1) -> None:
        self._empty_at[key] = max(now, self._empty_at.pop(key, 0.0)) + number * self._seconds_each
        if len(self._empty_at) > FAILED_LOGINS_KEPT_COUNT:
            self._empty_at.popitem(last=False)


class FailedLogins:
    """Counts failed logins. An attempt counts when it begins, so that parallel attempts have no advantage.

    `was_right` removes an attempt that succeeded.
    """

    def __init__(self, seconds: Callable[[], float]) -> None:
        self._seconds = seconds
        self._of_users = _Counts(FAILED_LOGINS_OF_USER_COUNT, FAILED_LOGIN_OF_USER_SECONDS)
        self._of_addresses = _Counts(FAILED_LOGINS_OF_ADDRESS_COUNT, FAILED_LOGIN_OF_ADDRESS_SECONDS)
        self._wrong = _Counts(1, WRONG_PASSWORD_SECONDS)
        self._logged = _Counts(1, FAILED_LOGIN_LOG_SECONDS)

    def wait_seconds(self, address: str, user: str | None) -> float:
        """Return how long an address must wait before its next login as this user; usually 0."""
        now, network = self._seconds(), _network(address)
        return max(self._of_users.wait_seconds((network, user), now), self._of_addresses.wait_seconds(network, now))

    def failures_count(self, address: str) -> int:
        """Return the logins of an address that have turned out to be wrong, and are not forgiven yet."""
        return ceil(self._wrong.count(_network(address), self._seconds()))

    def was_wrong(self, address: str) -> None:
        """Count a login for `failures_count`."""
        self._wrong.add(_network(address), self._seconds())

    def is_to_be_logged(self, address: str) -> bool:
        """Whether no failure of this address was logged recently. The caller logs it."""
        now, network = self._seconds(), _network(address)
        if self._logged.count(network, now):
            return False
        self._logged.add(network, now)
        return True

    def begun(self, address: str, user: str | None) -> None:
        self._add(address, user, 1)

    def was_right(self, address: str, user: str | None) -> None:
        """Remove an attempt that `begun` has counted."""
        self._add(address, user, -1)

    def _add(self, address: str, user: str | None, number: int) -> None:
        now, network = self._seconds(), _network(address)
        self._of_users.add((network, user), now, number)
        self._of_addresses.add(network, now, number)


def _network(address: str) -> Hashable:
    """Return the network of a client: a single IPv4 address, or the 2**64 addresses of an IPv6 /64 network."""
    try:
        found = ip_address(address.partition("%")[0])
    except ValueError:  # A UNIX socket has no IP address.
        return address
    if isinstance(found, IPv6Address):
        return str(found.ipv4_mapped) if found.ipv4_mapped is not None else found.packed[:8]
    return address


# --- password queue ---------------------------------------------------------------------------------
#
# A password hash takes about 50 ms in a thread, so an attack from many addresses fills any queue. Clients without failed logins
# therefore come first, and when the queue is full, they replace the client with the most failures.


#: Runs a function in a worker thread; see `hraft.server.worker.WorkerThread`.
RunInThread = Callable[..., Deferred[Any]]


class _Waiting:
    """A queued call, and the number of recent failed logins of its client."""

    __slots__ = ("arguments", "failures_count", "function", "result")

    def __init__(self, failures_count: int, function: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
        self.failures_count = failures_count
        self.function = function
        self.arguments = arguments
        self.result: Deferred[Any] = Deferred()


class PasswordQueue:
    """Calls functions in a thread, those with the lowest `failures_count` first. At most `size` calls can wait."""

    def __init__(self, run_in_thread: RunInThread, size: int) -> None:
        self._run_in_thread = run_in_thread
        self._size = size
        #: In order of arrival. The thread also removes calls from it.
        self._waiting: list[_Waiting] = []
        self._lock = Lock()

    def has_room(self, failures_count: int) -> bool:
        """Whether `run` accepts a call: the queue is not full, or contains a call of a client with more failures."""
        with self._lock:
            return len(self._waiting) < self._size or self._worst().failures_count > failures_count

    def run(self, failures_count: int, function: Callable[..., Any], *arguments: Any) -> Deferred[Any]:
        """Call a function in the thread. Requires `has_room`. Fails with LoginsBusy if another call takes its place."""
        new, replaced = _Waiting(failures_count, function, arguments), None
        with self._lock:
            if len(self._waiting) >= self._size:
                replaced = self._worst()
                self._waiting.remove(replaced)
            self._waiting.append(new)
        if replaced is None:
            self._run_in_thread(self._run_next).addCallbacks(_tell, self._failed, errbackArgs=(new,))
        else:
            # The thread has one job for each place in the queue, and will find the new call there.
            replaced.result.errback(LoginsBusy("too many wrong passwords are being checked; try again"))
        return new.result

    def _worst(self) -> _Waiting:
        """Return the most recent call with the most failures."""
        return max(reversed(self._waiting), key=lambda waiting: waiting.failures_count)

    def _run_next(self) -> tuple[_Waiting, Any]:
        """Run the next call. Called in the thread."""
        with self._lock:
            first = min(self._waiting, key=lambda waiting: waiting.failures_count)
            self._waiting.remove(first)
        try:
            return first, first.function(*first.arguments)
        except Exception:
            return first, Failure()

    def _failed(self, failure: Failure, waiting: _Waiting) -> None:
        """Fail a call that the thread did not start."""
        with self._lock:
            self._waiting.remove(waiting)
        waiting.result.errback(failure)


def _tell(outcome: tuple[_Waiting, Any]) -> None:
    waiting, result = outcome
    if isinstance(result, Failure):
        waiting.result.errback(result)
    else:
        waiting.result.callback(result)


# --- logins -----------------------------------------------------------------------------------------


_WRONG: Final = "wrong user, password or token"
_UNKNOWN: Final = (
    "the user, password or token is wrong or new: this node cannot check that without a leader; try again, or use another node"
)
_MISSING: Final = "authentication required: send an Authorization header, Basic with a user and a password or Bearer with a token"

_log = Logger()
_Key = TypeVar("_Key")
_Value = TypeVar("_Value")


class Unconfirmed(msgspec.Struct, frozen=True):
    """A user of the cluster at a node that could not ask the leader. The user may have been removed or changed long ago."""

    user: User


class Logins:
    """Authenticates the users of a node: those in its file, and those of the cluster. `seconds` is a monotonic clock.

    If both have a user with the same name, the one in the file counts. So an operator who has lost the password of an admin can
    use the file to log in again.
    """

    def __init__(self, users: Mapping[str, User], run_in_thread: RunInThread, seconds: Callable[[], float]) -> None:
        self._passwords = PasswordQueue(run_in_thread, LOGINS_WAITING_COUNT)
        self._failed = FailedLogins(seconds)
        #: Wrong tokens do not delay logins: 256 bits cannot be guessed, and a program with an old token must not block others.
        self._failed_tokens = FailedLogins(seconds)
        self._key = secrets.token_bytes(32)
        #: Digest of a header -> its user, and the requests that wait for the first check of a header.
        self._right: dict[bytes, User] = {}
        #: Wrong passwords: the network of the client, and the digest of the header. A program that repeats an old password counts
        #: once, or it would keep out the others at its address. Per network, because the response is faster the second time, and
        #: would tell others which passwords were tried.
        self._wrong: dict[tuple[Hashable, bytes], None] = {}
        self._under_way: dict[bytes, list[Deferred[User]]] = {}
        self._waiting: Counter[str] = Counter()
        self._observers: list[Callable[[Mapping[str, User]], object]] = []
        self._catch_up: Callable[[float], Deferred[bool] | None] = lambda age_seconds: None
        self._cluster_users: Mapping[str, User] = {}
        self.replace(users)

    def replace(self, users: Mapping[str, User]) -> None:
        """Replace the users in the file."""
        self.file_users = users
        #: Members can compare it.
        self.users_hash = hash_of(users)
        self._replaced()

    def follow(self, catch_up: Callable[[float], Deferred[bool] | None]) -> None:
        """Use the users of the cluster, which `replace_cluster_users` sets.

        `catch_up(age_seconds)` returns None if they were up to date at most so long ago. Otherwise, it returns a Deferred, which
        never fails: it fires with True when they include all changes before this call, and with False if no leader confirms that.
        """
        self._catch_up = catch_up

    def replace_cluster_users(self, users: Mapping[str, User]) -> None:
        """Replace the users of the cluster."""
        self._cluster_users = users
        self._replaced()

    def _replaced(self) -> None:
        """Use the new users. Cached logins of unchanged ones stay valid, so that the failures of others do not delay them."""
        users = self._users = {**self._cluster_users, **self.file_users}
        self._by_token = {token: user for user in users.values() for token in user.tokens}
        self._right = {digest: user for digest, user in self._right.items() if users.get(user.name) == user}
        self._wrong = {}
        for observer in self._observers:
            observer(users)

    def observe(self, observer: Callable[[Mapping[str, User]], object]) -> None:
        """Call `observer` with the new users whenever they are replaced."""
        self._observers.append(observer)

    def user_called(self, name: str) -> User | None:
        """Return the current user with this name."""
        return self._users.get(name)

    def user_of(self, header: bytes | None, address: str) -> User | Deferred[User]:
        """Like `check`, but also return an unconfirmed user. Only for responses that need nothing from other nodes."""
        found = self.check(header, address)
        if isinstance(found, User):
            return found
        return found.addCallback(lambda login: login.user if isinstance(login, Unconfirmed) else login)

    def check(self, header: bytes | None, address: str) -> User | Deferred[User | Unconfirmed]:
        """Return the user of an Authorization header that came from this address; a Deferred if that takes time.

        Raises, or fails with, LoginNeeded, TooManyLogins and LoginsBusy.
        """
        if header is None:
            raise LoginMissing(_MISSING)
        if len(header) > LOGIN_BYTES:
            raise LoginNeeded(f"an Authorization header is limited to {LOGIN_BYTES} bytes")
        digest = blake2b(header, key=self._key, digest_size=32).digest()
        user = self._right.get(digest)
        if user is not None and not user.index:  # It is in the file.
            return user
        if user is None:
            _parse(header)  # A malformed header is wrong on every node.
        # Unknown credentials may have been set a moment ago, through another node. Wait also for those in the file, so that the
        # response does not reveal its users.
        catching_up = self._catch_up(0.0 if user is None else USERS_AGE_SECONDS)
        if catching_up is None:
            return self._user_of(digest, header, address)  # type: ignore[return-value]  # Deferred is invariant.
        return Deferred.fromCoroutine(self._check_after(catching_up, digest, header, address))

    async def _check_after(self, catching_up: Deferred[bool], digest: bytes, header: bytes, address: str) -> User | Unconfirmed:
        is_confirmed = await catching_up
        try:
            found = self._user_of(digest, header, address)
            user = found if isinstance(found, User) else await found
        except LoginNeeded:
            if is_confirmed:
                raise
            raise LoginsBusy(_UNKNOWN) from None  # Clients would not repeat the request after a 401.
        return user if is_confirmed or not user.index else Unconfirmed(user)

    def _user_of(self, digest: bytes, header: bytes, address: str) -> User | Deferred[User]:
        user = self._right.get(digest)
        if user is not None:
            return user
        if (_network(address), digest) in self._wrong:
            raise LoginNeeded(_WRONG)
        waiting: Deferred[User] = Deferred()
        if digest in self._under_way:
            self._under_way[digest].append(waiting)
        else:
            self._begin(digest, header, address, waiting)
        return waiting

    def name_of(self, header: bytes | None) -> str:
        """Return who has logged in with this Authorization header before; empty if unknown."""
        user = None if header is None else self._right.get(blake2b(header, key=self._key, digest_size=32).digest())
        return "" if user is None else user.name

    def hash_password(self, password: bytes) -> Deferred[str]:
        """Hash the new password of a user in the thread. Raises, or fails with, LoginsBusy."""
        if not self._passwords.has_room(0):
            raise LoginsBusy("too many passwords are waiting to be checked; try again")
        return self._passwords.run(0, hash_password, password)

    def _begin(self, digest: bytes, header: bytes, address: str, waiting: Deferred[User]) -> None:
        name, secret = _parse(header)
        failed, failures_count = self._failed_tokens, 0
        if name is not None:
            failed = self._failed
            failures_count = failed.failures_count(address)
            has_room = self._passwords.has_room(failures_count)
            if not has_room or self._waiting[address] >= LOGINS_WAITING_PER_CLIENT_COUNT:
                raise LoginsBusy("too many passwords are waiting to be checked; try again")
            seconds = failed.wait_seconds(address, name)
            if seconds > 0:
                limit = f"the limit is {FAILED_LOGINS_OF_USER_COUNT} for one user, and {FAILED_LOGINS_OF_ADDRESS_COUNT} in total"
                raise TooManyLogins(f"too many failed logins from this address ({limit}); wait before you try again", seconds)
        failed.begun(address, name)
        self._waiting[address] += 1
        self._under_way[digest] = [waiting]
        checking = Deferred.fromCoroutine(self._log_in(digest, name, secret, address, failed, failures_count))
        checking.addBoth(self._tell, digest, address)

    async def _log_in(
        self, digest: bytes, name: str | None, secret: bytes, address: str, failed: FailedLogins, failures_count: int
    ) -> User:
        try:
            user = await self._find(name, secret, failures_count)
        except LoginsBusy:
            failed.was_right(address, name)  # The password was not checked, so the attempt does not count.
            raise
        except Exception as error:
            _log.failure("could not check a login")
            raise LoginsBusy("this node cannot check passwords at the moment") from error
        if user is None:
            failed.was_wrong(address)
            if failed.is_to_be_logged(address):
                # Do not log an unknown user name: it may be a password in the wrong field.
                _log.warn("failed login from {address}", address=address, user=name if name in self._users else None)
            if name is not None:
                _remember(self._wrong, (_network(address), digest), None)
            raise LoginNeeded(_WRONG)
        failed.was_right(address, name)
        return user

    async def _find(self, name: str | None, secret: bytes, failures_count: int) -> User | None:
        """Return the present user with this password, or without a name, with this token.

        Takes the same time for an unknown user as for a wrong password.
        """
        if name is None:
            # The response time may reveal parts of the hash of a token, but nothing about the token.
            return self._by_token.get(_token_hash(secret))
        while True:
            kept = self._password_of(name)
            is_right = await self._passwords.run(failures_count, is_password, secret, kept)
            if kept == self._password_of(name):  # Otherwise it was changed during the check.
                return self._users[name] if is_right and kept is not NOBODYS else None

    def _password_of(self, name: str) -> str:
        user = self._users.get(name)
        return NOBODYS if user is None or user.password is None else user.password

    def _tell(self, outcome: User | Failure, digest: bytes, address: str) -> None:
        """Send the result to all waiting requests. Those that were cancelled have fired already."""
        if isinstance(outcome, User):
            _remember(self._right, digest, outcome)
        self._waiting[address] -= 1
        if not self._waiting[address]:
            del self._waiting[address]
        for waiting in self._under_way.pop(digest):
            if isinstance(outcome, Failure):
                waiting.errback(outcome)
            else:
                waiting.callback(outcome)


def _remember(cache: dict[_Key, _Value], key: _Key, value: _Value) -> None:
    cache[key] = value
    if len(cache) > LOGINS_KEPT_COUNT:
        del cache[next(iter(cache))]


def secret_hash_of(header: bytes, user: User) -> str:
    """Return the stored hash of the password or token with which this Authorization header has logged a user in."""
    name, secret = _parse(header)
    return _token_hash(secret) if name is None else user.password or ""


def _token_hash(token: bytes) -> str:
    return hash_token(token.decode("utf-8", "surrogateescape"))


def _parse(header: bytes) -> tuple[str | None, bytes]:
    """Return a user name and password, or None and a token. Raises LoginNeeded, which never contains the header."""
    scheme, _, value = header.strip().partition(b" ")
    if scheme.lower() == b"bearer" and value.strip():
        return None, value.strip()
    if scheme.lower() != b"basic":
        raise LoginNeeded(_MISSING)
    try:
        name, colon, password = b64decode(value.strip(), validate=True).partition(b":")
    except ValueError:
        colon = b""
    if not colon:
        raise LoginNeeded("the Basic scheme requires the base64 encoding of user:password")
    return name.decode("utf-8", "replace"), password


# --- reloading --------------------------------------------------------------------------------------


#: The stamp is None if the file is missing. The users are None while the file is still changing.
_Found: TypeAlias = tuple[Stamp | None, dict[str, User] | BadUserFile | None]


class KeptUsers:
    """The users in a file, reloaded in a thread when the file changes. An invalid new file is logged and not used.

    The constructor raises BadUserFile.
    """

    def __init__(self, clock: IReactorTime, path: str, run_in_thread: RunInThread, run_hashing: RunInThread) -> None:
        self.path = path
        self._clock = clock
        self._run_in_thread = run_in_thread
        #: The version of the file that was used or rejected, and the one that the last check found.
        self._stamp: Stamp | None = stamp_of(path)
        self._last_stamp: Stamp | None = self._stamp
        users = _checked(path, self._stamp)
        self.logins = Logins(users, run_hashing, clock.seconds)
        #: Why the present file is not used; empty if it is.
        self.problem = ""
        self._report: Callable[[str], object] = lambda problem: None
        self._timer: IDelayedCall | None = None
        self._is_looking = False
        self._is_stopped = False
        self._warn(self._stamp, users)

    def start(self) -> None:
        """Schedule the next check."""
        self._timer = self._clock.callLater(USER_FILE_LOOK_SECONDS, self._look, False)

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
        """Check the file. Without `is_complete`, it must not have changed since the last check: it may be written in steps."""
        self._stop_timer()
        if self._is_looking or self._is_stopped:
            return
        self._is_looking = True
        looking: Deferred[_Found | None] = self._run_in_thread(_news, self.path, self._stamp, self._last_stamp, is_complete)
        looking.addCallback(self._found).addErrback(self._mistaken).addBoth(self._looked)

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
            words = "{path}: {user} was removed, but the user of the cluster with this name can log in; see `hraft users list`"
            _log.warn(words, path=self.path, user=name)
        _log.info("{path}: reloaded the user file, {count} users", path=self.path, count=len(users))
        self._warn(self._stamp, users)

    def _mistaken(self, failure: Failure) -> None:
        reason = in_words(failure.value)
        is_repeated = reason == self.problem and self._stamp != self._last_stamp
        self._set_problem(reason)
        if not is_repeated:
            _log.error("could not reload the users, continuing with the old ones: {reason}", reason=reason)

    def _set_problem(self, problem: str) -> None:
        self.problem = problem
        self._report(problem)

    def _looked(self, _: object) -> None:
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
        if is_anothers(stamp.owner):
            words = "{path}: it belongs to another user ({owner}), who could make anyone an admin; run chown on it"
            _log.warn(words, path=self.path, owner=stamp.owner)
        if not any(user.role == "admin" for user in users.values()):
            _log.warn("{path}: no user is an admin, so no user can add nodes or take backups", path=self.path)


def _news(path: str, known: Stamp | None, last: Stamp | None, is_complete: bool) -> _Found | None:
    """Return the new users or the error; None if the file has not changed, so that each error is logged only once."""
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
            raise  # The file may be valid. Its version is not recorded, so the next check reads it again.
        return stamp, error


def _checked(path: str, stamp: Stamp, may_be_empty: bool = True) -> dict[str, User]:
    if stamp.mode & WRITABLE_BY_OTHERS:
        raise BadUserFile(f"{path}: {exposure(stamp.mode)}")
    return read_users(path, may_be_empty)
