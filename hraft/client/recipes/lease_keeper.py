"""`LeaseKeeper`: renews a lease in the background, and detects its loss in time.

The time to live counts from the moment when the request was sent, on the client's monotonic clock. The cluster counts from the
moment when it received the request, which is later. So the client never believes in a lease that the cluster has already ended.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from itertools import count

import msgspec

from hraft.client.calls import Calls, ScopedCalls
from hraft.client.drivers.interface import NoThread
from hraft.client.errors import ClientError, LeaseLost, LeaseNotFound, Refused
from hraft.client.routing.callbacks import call_back, finish_callback, log_failure
from hraft.client.routing.clusters import has_same_ids
from hraft.client.routing.outcomes import decode_write
from hraft.client.routing.scope import ABANDONED, CLIENT_REFUSED_SECONDS, DROPPED, RELEASED, Scope
from hraft.client.transactions import Ttl, to_seconds
from hraft.client.wire.encoding import read_lease
from hraft.client.wire.messages import Request

#: How long `revoke` waits before it goes on in the background.
_REVOKE_TIMEOUT_SECONDS = 2.0
#: How long a blocking call that finds the lease lost waits for the callbacks. They may need something that its thread holds.
_CALLBACKS_SECONDS = 1.0


class LeaseKeeper:
    """One lease, from its grant to its end. `client` has the scope of the whole client."""

    def __init__(self, client: ScopedCalls, lease: int, ttl_seconds: float, granted_at: float, scope: Scope) -> None:
        #: The id is only valid in this cluster, even if a test moves the client to another one.
        self._client = client
        #: It ends when the lease is lost or revoked, or when the client is closed.
        self.scope = scope
        self._driver = self.scope.driver
        self.id = lease
        self.ttl_seconds = ttl_seconds
        self.expires_at = granted_at + ttl_seconds
        #: After a fork, the lease stays with the parent.
        self._process_id = os.getpid()
        self._cluster = client.caller.endpoints.cluster
        self._is_renewing = False
        #: `is_held` has been False. A renewal in the background that ends later must not make it True again.
        self._was_seen_expired = False
        #: Whether `revoke` has nothing more to do.
        self._is_revoked = False
        #: The lease also counts as lost when this key was deleted, or overwritten without the lease.
        self.key: bytes | None = None
        self._callbacks: deque[Callable[[], object]] = deque()

    @property
    def is_held(self) -> bool:
        """Whether the lease certainly exists."""
        if self.remaining_seconds <= 0:
            self._was_seen_expired = True
            return False
        return self.is_here and self.scope.reason is None and self._is_of_this_cluster()

    @property
    def _display_name(self) -> str:
        return f"the lease {self.id}" if self.key is None else f"the lock with the key {self.key!r}"

    @property
    def is_here(self) -> bool:
        """False in a child process."""
        return self._process_id == os.getpid()

    @property
    def is_lost(self) -> bool:
        """Whether the lease has ended, but not by the will of the program."""
        return isinstance(self.scope.reason, LeaseLost)

    def _is_of_this_cluster(self) -> bool:
        """Whether no other cluster has replaced the one that has granted the lease. There, its id is that of another lease."""
        return has_same_ids(self._cluster, self._client.caller.endpoints.cluster)

    @property
    def remaining_seconds(self) -> float:
        """How long the lease lives at least without another renewal."""
        return self.expires_at - self._driver.seconds()

    def on_lost(self, callback: Callable[[], object]) -> None:
        """Call `callback` once when the lease is lost, or now if it is lost already."""
        self._callbacks.append(callback)
        if self.is_lost:
            self._call_back()

    async def ended(self) -> bool:
        """Wait until the lease ends. Return whether it was lost, and not revoked by this client."""
        while self.scope.reason is None:
            await self.scope.pause(self.remaining_seconds)
            if self.remaining_seconds <= 0:
                self.lose()
        return self.is_lost

    # --- renewing --------------------------------------------------------------------------------

    def start_keepalive(self) -> None:
        """Renew the lease in the background from now on, three times within its time to live."""
        if not self._is_renewing and self.scope.reason is None:
            self._driver.start(self._keep_alive)
            self._is_renewing = True  # Last: after an interruption, two renewals are better than none.

    async def renew(self, calls: ScopedCalls | None = None) -> None:
        """Renew the lease once. Raises LeaseLost, and Unavailable if no node has answered."""
        if self.scope.reason is not None:
            if not self._is_renewing:
                self._client.scope.check()
            raise LeaseLost(f"the lease {self.id} has ended")
        if not self._is_of_this_cluster():
            self.lose()
            raise LeaseLost(f"another cluster has replaced the one with the lease {self.id}")
        sent_at = self._driver.seconds()
        try:
            response = await (calls or self._client).send_renewal(self.id, max(0.001, self.remaining_seconds))
        except LeaseNotFound as error:
            self._is_revoked = True
            self.revoke_at_close(False)
            self.lose()
            raise LeaseLost(str(error)) from error
        if self._was_seen_expired and self._is_renewing:
            self.lose()
            raise LeaseLost(f"the lease {self.id} has run out during its renewal")
        self._was_seen_expired = False
        self.expires_at = max(self.expires_at, (response.waited_until or sent_at) + read_lease(response.body).ttl_seconds)

    @property
    def _seconds_until_renewal(self) -> float:
        """A renewal is due when two thirds of the time are left. After a slow grant or renewal, that is at once."""
        return self.remaining_seconds - self.ttl_seconds * 2 / 3

    async def _keep_alive(self) -> None:
        """Renew the lease until it ends. After a cancellation or an error, start again, so the holder keeps it or is told."""
        if not self.is_here:
            return
        try:
            await self._renew_until_end()
        except GeneratorExit:
            raise
        except BaseException as error:
            if self.scope.reason is not None:
                raise
            # Not at once: an event loop that is ending cancels all tasks, and must not get a new one.
            self._driver.start(self._keep_alive, max(0.001, min(self.ttl_seconds / 10, self.remaining_seconds)))
            if not isinstance(error, Exception):
                raise
            log_failure(self.scope, f"the renewal of the lease {self.id}", error)
        if self.scope.reason is DROPPED:
            self.scope.log.write("warning", "releasing %s, because its `with` statement was interrupted", self._display_name)
        if self.scope.reason in (ABANDONED, DROPPED):
            await self.revoke()

    async def _renew_until_end(self) -> None:
        scope = self.scope.child(is_background=True)
        # Programs that have started together must not renew together for ever.
        pause_seconds = self._seconds_until_renewal * (1 - 0.8 * self.scope.phase)
        while True:
            await self.scope.pause(min(pause_seconds, self.remaining_seconds))
            if self.remaining_seconds <= 0:
                self.end(is_lost=True)
            if self.scope.reason is not None:
                return
            try:
                await self.renew(self._client.within(scope))
                if not await self.has_key(scope):
                    self.end(is_lost=True)
                pause_seconds = self._seconds_until_renewal
            except ClientError:
                pause_seconds = self.ttl_seconds / 10

    async def has_key(self, parent: Scope | None = None) -> bool:
        """Return False if its key is certainly not attached to the lease. This ends in time for the next renewal."""
        if self.key is None:
            return True
        within_seconds = min(self.ttl_seconds / 3, self.remaining_seconds)
        scope = (parent or self.scope).child(within_seconds=within_seconds, refused_seconds=CLIENT_REFUSED_SECONDS)
        try:
            pair = await self._client.within(scope).get(self.key)
        except ClientError:
            return True
        return pair is not None and pair.lease == self.id

    # --- revoking --------------------------------------------------------------------------------

    async def revoke(self, within_seconds: float = _REVOKE_TIMEOUT_SECONDS) -> None:
        """End the lease and delete its keys. If the cluster does not respond in time, go on in the background."""
        if self._is_revoked or not self.is_here or self._client.scope.reason is not None:
            self.end()
            return
        try:
            self._is_revoked = True
            self.revoke_at_close(True)
            self.end()
            # A lease that is lost may still exist, because each new leader starts its time again. Nobody waits for that.
            if self.is_lost or not await self._try_to_revoke(self._client, within_seconds):
                self._revoke_later()
        except GeneratorExit:  # A coroutine that is garbage-collected cannot start another one.
            raise
        except BaseException:
            self.end()
            self._revoke_later()
            raise

    def revoke_at_close(self, is_wanted: bool) -> None:
        """Set whether closing the client revokes the lease."""
        if is_wanted:
            self._client.last_steps[self] = self._try_to_revoke
        else:
            self._client.last_steps.pop(self, None)

    def hand_over(self) -> None:
        """From now on, `close` lets the lease expire, because the program may be at work. Raises Closed if it is too late."""
        self.revoke_at_close(False)
        self._client.scope.check()

    def _revoke_later(self) -> None:
        async def keep_revoking() -> None:
            for rounds_count in count():
                if root.reason is not None or await self._try_to_revoke(self._client):
                    return
                await root.pause(root.back_off(rounds_count))

        root = self._client.scope
        if root.reason is None:
            with suppress(NoThread):  # Then the lease expires.
                self._driver.start(keep_revoking)

    async def _try_to_revoke(self, calls: Calls, within_seconds: float | None = None) -> bool:
        """Return False if another attempt is necessary."""
        try:
            if self.is_here and self._is_of_this_cluster():
                await calls.revoke(self.id, within_seconds)
        except ClientError as error:
            if not isinstance(error, Refused) or error.status >= 500:
                return False
        self.revoke_at_close(False)
        return True

    # --- the end ---------------------------------------------------------------------------------

    def lose(self) -> None:
        """Regard the lease as lost. An exception of a signal handler must not be taken for one of a callback."""
        self._driver.shielded(partial(self.end, is_lost=True), _CALLBACKS_SECONDS)
        self.scope.end(LeaseLost("the lease was lost"))

    def end(self, is_lost: bool = False) -> None:
        """Stop the renewals and regard the lease as ended. With `is_lost`, call the callbacks of `on_lost`."""
        self.scope.end(LeaseLost("the lease was lost") if is_lost else RELEASED)
        if is_lost and self.is_lost:
            self._call_back()

    def _call_back(self) -> None:
        """Call each callback once, even if two threads do this at the same moment."""
        while self._callbacks:
            try:
                callback = self._callbacks.popleft()
            except IndexError:
                return
            name = f"on_lost of the lease {self.id}"
            result = call_back(self.scope, callback, name)
            if isinstance(result, Coroutine):  # A task or a Deferred runs by itself.
                self._driver.start_callback(partial(finish_callback, self.scope, result, name))


async def grant_lease(client: ScopedCalls, ttl_seconds: Ttl, scope: Scope) -> LeaseKeeper:
    """Return a new lease that ends with the scope, and is not renewed yet. Raises LimitReached, and the errors of a write."""
    calls, body = client.within(scope), msgspec.json.encode({"ttl": to_seconds(ttl_seconds)})
    deadline = calls.deadline()
    while True:
        sent_at = scope.driver.seconds()
        response = await calls.write(Request("POST", "/v1/leases", body=body))
        granted, sent_at = decode_write(response, read_lease), response.waited_until or sent_at
        lease = LeaseKeeper(client, granted.lease, granted.ttl_seconds, sent_at, scope)
        renewed_at = scope.driver.seconds()
        if lease.remaining_seconds > lease.ttl_seconds / 3 or renewed_at >= deadline:
            return lease
        # Retries have used up its time, and the first attempt may be the one that has created it.
        try:
            await calls.renew(lease.id, deadline - renewed_at)
        except LeaseNotFound:
            continue
        except ClientError:
            return lease
        lease.expires_at = renewed_at + lease.ttl_seconds
        return lease
