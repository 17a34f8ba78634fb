"""Authenticates requests by their Authorization header.

    Authorization: Basic base64(user:password)        the password is hashed in a thread
    Authorization: Bearer <token>

Successful logins are cached until the user changes, so that a password is not hashed for each request. The cache contains a keyed
digest of the header, and never the header itself.

After ten wrong passwords for one user, or fifty in total, a client's address gets status 429. An IPv6 /64 network counts as one
address.

When a user is changed or removed, the nodes close that user's watches and abort their backup downloads. hraft's own clients
resume a watch if the user still has access. Requests that arrived earlier may still complete. A node without a leader cannot
learn that a user was removed, so that user can still see its status and read its data with `level=stale`. It answers other
requests from the cluster's users with 503. A node that is far behind also serves its old data to a removed user.
"""

import secrets
from base64 import b64decode
from collections import Counter, OrderedDict
from collections.abc import Callable, Hashable, Mapping
from hashlib import blake2b
from ipaddress import IPv6Address, ip_address
from math import ceil
from threading import Lock
from typing import Any, Final

import msgspec
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from hraft.auth.users import DUMMY_PASSWORD_HASH, hash_of, hash_password, hash_token, is_password
from hraft.errors import LoginMissing, LoginNeeded, LoginsBusy, TooManyLogins
from hraft.kv.users import User

#: The maximum length of an Authorization header.
LOGIN_BYTES = 2048
#: The size of each of the two login caches (successful and failed), which avoid hashing a password for each request.
LOGINS_KEPT_COUNT = 4096
#: The most passwords that can be queued for hashing.
LOGINS_WAITING_COUNT = 64
#: The most login checks that one client address can have pending before its next password is rejected.
LOGINS_WAITING_PER_CLIENT_COUNT = 8
#: The rate limit for one user name from one address: after COUNT failed logins, the client has to wait, and one failure expires
#: every SECONDS. A login that is cached as valid is not rate-limited.
FAILED_LOGINS_OF_USER_COUNT, FAILED_LOGIN_OF_USER_SECONDS = 10, 6.0
#: The same kind of rate limit for all failed password logins from one address, regardless of the user name.
FAILED_LOGINS_OF_ADDRESS_COUNT, FAILED_LOGIN_OF_ADDRESS_SECONDS = 50, 2.0
#: How long a wrong password lowers the priority of its address in the password hashing queue. This is much longer than the rate
#: limits above. In an attack from many addresses, each address gets a password checked only rarely, and its last failure must
#: still count at its next attempt.
WRONG_PASSWORD_SECONDS = 600.0
#: The minimum time between two log messages about failed logins from the same address, separately for passwords and for tokens.
FAILED_LOGIN_LOG_SECONDS = 60.0
#: The most addresses, or (address, user) pairs, whose failed logins are tracked. Beyond that, the oldest entry is evicted.
FAILED_LOGINS_KEPT_COUNT = 8192
#: How stale a node's copy of the users in the replicated store may be. If the copy may be older, the node checks with the leader
#: before it authenticates such a user, because the user may have been removed.
USERS_AGE_SECONDS = 1.0


# --- failed logins ----------------------------------------------------------------------------------
#
# Failed logins are counted for each user at each address and for each address, and the counts decrease with time. They are never
# counted for a user alone, because anyone could then lock a user out.


class _Counts:
    """A leaky bucket for each key: a count that decreases by one every `seconds_each` seconds.

    `most` is the limit that `wait_seconds` applies. Only the most recently counted keys are kept.
    """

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
    """Counts failed logins, to rate-limit password guessing.

    `begun` counts each attempt as a failure when it starts, so that parallel attempts cannot bypass the limit. `uncount_attempt`
    undoes that count if the attempt succeeds, or if the node was too busy to check the password.

    Sending the same wrong password several times counts as one failure. All IPv6 addresses in one /64 network count as one
    address. A client that has to wait gets status 429, or the gRPC status code 14 in the etcd API.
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
        """Return the number of recent failed logins from an address. One failure expires every WRONG_PASSWORD_SECONDS."""
        return ceil(self._wrong.count(_network(address), self._seconds()))

    def was_wrong(self, address: str) -> None:
        """Record that a login from this address has failed, which increases its `failures_count`."""
        self._wrong.add(_network(address), self._seconds())

    def is_to_be_logged(self, address: str) -> bool:
        """Return whether the caller should log a failed login, which is when none was logged for this address recently.

        A True result is recorded as a logged failure.
        """
        now, network = self._seconds(), _network(address)
        if self._logged.count(network, now):
            return False
        self._logged.add(network, now)
        return True

    def begun(self, address: str, user: str | None) -> None:
        self._add(address, user, 1)

    def uncount_attempt(self, address: str, user: str | None) -> None:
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
# A password hash takes about 50 ms in a thread, so an attack from many addresses can fill a queue of any size. Therefore, the
# clients with the fewest failed logins are served first. When the queue is full, a new client evicts the queued client with the
# most failures, provided that the new client has fewer.


#: Runs a function in a worker thread; see `hraft.server.process.worker.WorkerThread`.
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
        #: The queued calls, in order of arrival. Guarded by `_lock`, because the worker thread also removes calls.
        self._waiting: list[_Waiting] = []
        self._lock = Lock()

    def has_room(self, failures_count: int) -> bool:
        """Whether `run` accepts a call: the queue is not full, or contains a call of a client with more failures."""
        with self._lock:
            return len(self._waiting) < self._size or self._worst().failures_count > failures_count

    def run(self, failures_count: int, function: Callable[..., Any], *arguments: Any) -> Deferred[Any]:
        """Queue a call for the worker thread, and return a Deferred of its result. The caller must check `has_room` first.

        The Deferred fails with LoginsBusy if the call is evicted by a client with fewer failed logins.
        """
        new, replaced = _Waiting(failures_count, function, arguments), None
        with self._lock:
            if len(self._waiting) >= self._size:
                replaced = self._worst()
                self._waiting.remove(replaced)
            self._waiting.append(new)
        if replaced is None:
            self._run_in_thread(self._run_next).addCallbacks(_tell, self._failed, errbackArgs=(new,))
        else:
            # Do not submit another `_run_next` job. The thread has one job for each queued call, and that number has not changed.
            replaced.result.errback(LoginsBusy("too many wrong passwords are being checked; try again"))
        return new.result

    def _worst(self) -> _Waiting:
        """Return the call to evict: the one with the highest `failures_count`, and among those the most recent."""
        return max(reversed(self._waiting), key=lambda waiting: waiting.failures_count)

    def _run_next(self) -> tuple[_Waiting, Any]:
        """Run the queued call with the lowest `failures_count`, and return it with its result or Failure. Runs in the thread."""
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


class Unconfirmed(msgspec.Struct, frozen=True):
    """A login that matched a user in the node's copy of the replicated store, while the node could not reach the leader.

    The copy may be stale, so the user may have been removed or changed long ago. Such a user can still see the node's status, and
    read its data with `level=stale`. All other requests get status 503, and so do requests with an unknown password or token. The
    users in the node's user file are not affected.
    """

    user: User


class Logins:
    """Authenticates requests against the node's user file, and against the cluster users, which are in the replicated store.

    If both have a user with the same name, the user in the file takes precedence. So an operator who has lost an admin password
    can use the file to log in again.

    `seconds` is a monotonic clock.
    """

    def __init__(self, users: Mapping[str, User], run_in_thread: RunInThread, seconds: Callable[[], float]) -> None:
        self.seconds = seconds
        self._passwords = PasswordQueue(run_in_thread, LOGINS_WAITING_COUNT)
        self._failed = FailedLogins(seconds)
        #: Failed token logins are counted separately, and are not rate-limited. A 256-bit token cannot be guessed, and a client
        #: with an outdated token must not block other clients at its address.
        self._failed_tokens = FailedLogins(seconds)
        self._key = secrets.token_bytes(32)
        #: The cache of successful logins, which maps the digest of an Authorization header to its user.
        self._right: dict[bytes, User] = {}
        #: The cache of wrong passwords, as (client network, header digest). A client that keeps sending an outdated password thus
        #: counts as one failure, and does not lock out the other clients at its address. The key includes the network because a
        #: cache hit is faster, and that timing would show other networks which passwords have been tried.
        self._wrong: dict[tuple[Hashable, bytes], None] = {}
        #: For each header digest that is being checked, the requests that wait for the result.
        self._pending_checks: dict[bytes, list[Deferred[User]]] = {}
        self._waiting: Counter[str] = Counter()
        self._observers: list[Callable[[Mapping[str, User]], object]] = []
        self._catch_up: Callable[[float], Deferred[bool] | None] = lambda age_seconds: None
        self._cluster_users: Mapping[str, User] = {}
        self.replace(users)

    def replace(self, users: Mapping[str, User]) -> None:
        """Replace the users that come from the user file. The file itself is not written."""
        self.file_users = users
        #: Reported in the node's status, so that `hraft doctor` can check that all members have the same user file.
        self.users_hash = hash_of(users)
        self._replaced()

    def follow(self, catch_up: Callable[[float], Deferred[bool] | None]) -> None:
        """Set the function that brings the cluster users up to date. The users themselves arrive by `replace_cluster_users`.

        `catch_up(age_seconds)` returns None if the users were up to date at most `age_seconds` ago. Otherwise, it returns a
        Deferred that never fails. The Deferred fires with True once the users include all changes made before the call, or with
        False if no leader confirms that.
        """
        self._catch_up = catch_up

    def replace_cluster_users(self, users: Mapping[str, User]) -> None:
        """Replace the users that come from the replicated store."""
        self._cluster_users = users
        self._replaced()

    def _replaced(self) -> None:
        """Rebuild the lookup tables after the users have changed, and notify the observers.

        The cached logins of unchanged users are kept. Those users therefore need no new password check, which the failed logins
        of other clients could delay.
        """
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
        """Like `check`, but return a plain `User` even if the leader could not confirm that the user still exists.

        Use this only for responses that need nothing from other nodes.
        """
        found = self.check(header, address)
        if isinstance(found, User):
            return found
        return found.addCallback(lambda login: login.user if isinstance(login, Unconfirmed) else login)

    def check(self, header: bytes | None, address: str) -> User | Deferred[User | Unconfirmed]:
        """Authenticate the Authorization header of a request from `address`, and return its user.

        Return a Deferred if the header is not cached, or if the node must first check with the leader. The Deferred fires with
        `Unconfirmed` if the user is in the replicated store, and no leader has confirmed that this node's copy is current.

        LoginNeeded, TooManyLogins and LoginsBusy can be raised directly, or through the Deferred.
        """
        if header is None:
            raise LoginMissing(_MISSING)
        if len(header) > LOGIN_BYTES:
            raise LoginNeeded(f"an Authorization header is limited to {LOGIN_BYTES} bytes")
        digest = blake2b(header, key=self._key, digest_size=32).digest()
        user = self._right.get(digest)
        if user is not None and not user.index:  # Users from the file have index 0, and need no check with the leader.
            return user
        if user is None:
            _parse(header)  # Raises for a malformed header. No node would accept it, so there is no need to ask the leader.
        # Always catch up with the leader for uncached credentials, because they may have just been set through another node. Do
        # so even if the user is in the file, so that the response does not reveal which users the file has.
        catching_up = self._catch_up(0.0 if user is None else USERS_AGE_SECONDS)
        if catching_up is None:
            return self._user_of(digest, header, address)  # type: ignore[return-value]  # Deferred is invariant.
        return Deferred.fromCoroutine(self._check_after(catching_up, digest, header, address))

    async def _check_after(self, catching_up: Deferred[bool], digest: bytes, header: bytes, address: str) -> User | Unconfirmed:
        is_confirmed = await catching_up
        try:
            found = self._user_of(digest, header, address, is_confirmed)
            user = found if isinstance(found, User) else await found
        except LoginNeeded:
            if is_confirmed:
                raise
            # The credentials may be newer than this node's copy of the users. Report a temporary error, because clients do not
            # retry with the same credentials after a 401.
            raise LoginsBusy(_UNKNOWN) from None
        return user if is_confirmed or not user.index else Unconfirmed(user)

    def _user_of(self, digest: bytes, header: bytes, address: str, is_confirmed: bool = True) -> User | Deferred[User]:
        """Look up or check credentials. `is_confirmed` is False if this node may not have received all users yet."""
        user = self._right.get(digest)
        if user is not None:
            return user
        if (_network(address), digest) in self._wrong:
            raise LoginNeeded(_WRONG)
        waiting: Deferred[User] = Deferred()
        if digest in self._pending_checks:
            self._pending_checks[digest].append(waiting)
        else:
            self._begin(digest, header, address, waiting, is_confirmed)
        return waiting

    def name_of(self, header: bytes | None) -> str:
        """Return the user name for an Authorization header from the cache of successful logins, or "" if it is not cached."""
        user = None if header is None else self._right.get(blake2b(header, key=self._key, digest_size=32).digest())
        return "" if user is None else user.name

    def hash_password(self, password: bytes) -> Deferred[str]:
        """Hash the new password of a user in the thread. Raises, or fails with, LoginsBusy."""
        if not self._passwords.has_room(0):
            raise LoginsBusy("too many passwords are waiting to be checked; try again")
        return self._passwords.run(0, hash_password, password)

    def _begin(self, digest: bytes, header: bytes, address: str, waiting: Deferred[User], is_confirmed: bool) -> None:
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
        self._pending_checks[digest] = [waiting]
        checking = Deferred.fromCoroutine(self._log_in(digest, name, secret, address, failed, failures_count, is_confirmed))
        checking.addBoth(self._tell, digest, address)

    async def _log_in(
        self,
        digest: bytes,
        name: str | None,
        secret: bytes,
        address: str,
        failed: FailedLogins,
        failures_count: int,
        is_confirmed: bool,
    ) -> User:
        try:
            user = await self._find(name, secret, failures_count)
        except LoginsBusy:
            failed.uncount_attempt(address, name)  # The password was not checked, so the attempt does not count.
            raise
        except Exception as error:
            _log.failure("could not check a login")
            raise LoginsBusy("this node cannot check passwords at the moment") from error
        if user is None:
            failed.was_wrong(address)
            if failed.is_to_be_logged(address):
                # Do not log an unknown user name: it may be a password in the wrong field.
                known_name = name if name in self._users else None
                if is_confirmed or name in self.file_users:
                    _log.warn("failed login from {address}", address=address, user=known_name)
                else:
                    text = "could not check the login from {address}: this node has no leader to confirm its users"
                    _log.info(text, address=address, user=known_name)
            if name is not None:
                _remember(self._wrong, (_network(address), digest), None)
            raise LoginNeeded(_WRONG)
        failed.uncount_attempt(address, name)
        return user

    async def _find(self, name: str | None, secret: bytes, failures_count: int) -> User | None:
        """Return the user for a name and password, or for a token if `name` is None. Return None if the credentials are wrong.

        An unknown user takes the same time as a wrong password.
        """
        if name is None:
            # This lookup need not be constant-time. Its timing may reveal parts of a token's hash, but nothing about the token.
            return self._by_token.get(_token_hash(secret))
        while True:
            kept = self._password_of(name)
            is_right = await self._passwords.run(failures_count, is_password, secret, kept)
            if kept == self._password_of(name):  # If the password was changed during the check, check again.
                return self._users[name] if is_right and kept is not DUMMY_PASSWORD_HASH else None

    def _password_of(self, name: str) -> str:
        user = self._users.get(name)
        return DUMMY_PASSWORD_HASH if user is None or user.password is None else user.password

    def _tell(self, outcome: User | Failure, digest: bytes, address: str) -> None:
        """Cache a successful login, and pass the outcome to all requests that wait for this header.

        The Deferred of a cancelled request has already fired, and ignores the outcome.
        """
        if isinstance(outcome, User):
            _remember(self._right, digest, outcome)
        self._waiting[address] -= 1
        if not self._waiting[address]:
            del self._waiting[address]
        for waiting in self._pending_checks.pop(digest):
            if isinstance(outcome, Failure):
                waiting.errback(outcome)
            else:
                waiting.callback(outcome)


def _remember[Key, Value](cache: dict[Key, Value], key: Key, value: Value) -> None:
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
    """Parse an Authorization header into `(user name, password)` for Basic, or `(None, token)` for Bearer.

    Raises LoginNeeded if the header is malformed. The error message never contains the header.
    """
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
