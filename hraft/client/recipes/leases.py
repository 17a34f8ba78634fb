"""`Lease`: a lease that the client renews in the background, and whose loss it detects in time.

The time to live counts from the moment when the request was sent, on the client's monotonic clock. The cluster counts from the
moment when it received the request, which is later. So the client never believes in a lease that the cluster has already ended.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from importlib import import_module
from itertools import count
from types import TracebackType
from typing import Any

import msgspec

from hraft.client.calls import Calls
from hraft.client.drivers.forks import delaying_exit
from hraft.client.drivers.interface import NoThread
from hraft.client.errors import ClientError, LeaseLost, LeaseNotFound, Refused
from hraft.client.routing.clusters import has_same_ids
from hraft.client.routing.outcomes import decode_write
from hraft.client.routing.scope import ABANDONED, CLIENT_REFUSED_SECONDS, RELEASED, Scope
from hraft.client.transactions import Ttl, to_seconds
from hraft.client.wire.encoding import read_lease
from hraft.client.wire.messages import Request
from hraft.old_names import OldName, lost

#: How long `revoke` waits before it goes on in the background.
_REVOKE_TIMEOUT_SECONDS = 2.0
#: How long a blocking call that finds the lease lost waits for the callbacks. They may need something that its thread holds.
_CALLBACKS_SECONDS = 1.0


class Lease:
    """A lease. `async with lease:` renews it in the background, and revokes it at the end.

    It has a `ttl_seconds`, and an `id` for `put(..., lease=)`.
    """

    def __init__(self, client: Calls, lease: int, ttl_seconds: float, granted_at: float, scope: Scope | None = None) -> None:
        #: The id is only valid in this cluster, even if a test moves the client to another one.
        self._client = client._scoped(client._scope)
        #: It ends when the lease is lost or revoked, or when the client is closed.
        self._scope = scope or client._scope.child()
        self._driver = self._scope.driver
        self.id = lease
        self.ttl_seconds = ttl_seconds
        self._expires_at = granted_at + ttl_seconds
        #: After a fork, the lease stays with the parent.
        self._process_id = os.getpid()
        self._cluster = client._cluster
        self._is_renewing = False
        #: Whether `revoke` has nothing more to do.
        self._is_revoked = False
        #: The lease also counts as lost when this key was deleted, or overwritten without the lease.
        self._key: bytes | None = None
        self._callbacks: deque[Callable[[], object]] = deque()

    keep = OldName("start_keepalive")
    keep_alive = OldName("renew")
    key = OldName("_key")
    lost = lost
    release = OldName("_release")

    @property
    def is_held(self) -> bool:
        """Whether the lease certainly exists."""
        return self._is_here and self._scope.reason is None and self.remaining_seconds > 0 and self._is_of_this_cluster()

    @property
    def _is_here(self) -> bool:
        return self._process_id == os.getpid()

    @property
    def _is_lost(self) -> bool:
        return isinstance(self._scope.reason, LeaseLost)

    def _is_of_this_cluster(self) -> bool:
        """Whether no other cluster has replaced the one that has granted the lease. There, its id is that of another lease."""
        return has_same_ids(self._cluster, self._client._cluster)

    @property
    def remaining_seconds(self) -> float:
        """How long the lease lives at least without another renewal."""
        return self._expires_at - self._driver.seconds()

    def on_lost(self, callback: Callable[[], object]) -> None:
        """Call `callback` once when the lease is lost, or now if it is lost already. `revoke` does not count as a loss.

        In a blocking client, the callback runs in a thread of the client. A coroutine function runs in the background.
        Exceptions are logged.
        """
        self._callbacks.append(callback)
        if self._is_lost:
            self._call_back()

    async def ended(self) -> bool:
        """Wait until the lease ends. Return whether it was lost, and not revoked by this client."""
        while self._scope.reason is None:
            await self._scope.pause(self.remaining_seconds)
            if self.remaining_seconds <= 0:
                self._lose()
        return self._is_lost

    async def __aenter__(self) -> Lease:
        return self.start_keepalive()

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self.revoke()

    # --- renewing --------------------------------------------------------------------------------

    def start_keepalive(self) -> Lease:
        """Renew the lease in the background from now on, three times within its time to live. Return the lease."""
        if not self._is_renewing and self._scope.reason is None:
            self._driver.start(self._keep_alive)
            self._is_renewing = True  # Last: after an interruption, two renewals are better than none.
        return self

    async def renew(self) -> None:
        """Renew the lease once. Raises LeaseLost, and Unavailable if no node has answered."""
        await self._renew(self._client)

    async def _renew(self, calls: Calls) -> None:
        if self._scope.reason is not None:
            if not self._is_renewing:
                self._client._scope.check()
            raise LeaseLost(f"the lease {self.id} has ended")
        if not self._is_of_this_cluster():
            self._lose()
            raise LeaseLost(f"another cluster has replaced the one with the lease {self.id}")
        sent_at = self._driver.seconds()
        try:
            response = await calls._send_renewal(self.id, max(0.001, self.remaining_seconds))
        except LeaseNotFound as error:
            self._is_revoked = True
            self._revoke_at_close(False)
            self._lose()
            raise LeaseLost(str(error)) from error
        self._expires_at = max(self._expires_at, (response.waited_until or sent_at) + read_lease(response.body).ttl_seconds)

    @property
    def _seconds_until_renewal(self) -> float:
        """A renewal is due when two thirds of the time are left. After a slow grant or renewal, that is at once."""
        return self.remaining_seconds - self.ttl_seconds * 2 / 3

    async def _keep_alive(self) -> None:
        """Renew the lease until it ends. Whatever stops this earlier, it begins again, so the holder keeps it or is told."""
        try:
            await self._renew_until_end()
        except GeneratorExit:
            raise
        except BaseException as error:
            if self._scope.reason is not None:
                raise
            # Not at once: an event loop that is ending cancels all tasks, and must not get a new one.
            self._driver.start(self._keep_alive, max(0.001, min(self.ttl_seconds / 10, self.remaining_seconds)))
            if not isinstance(error, Exception):
                raise
            self._log_failure("the renewal")
        if self._scope.reason is ABANDONED:
            await self.revoke()

    async def _renew_until_end(self) -> None:
        scope = self._scope.child(is_background=True)
        # Programs that have started together must not renew together for ever.
        pause_seconds = self._seconds_until_renewal * (1 - 0.8 * self._scope.phase)
        while True:
            await self._scope.pause(min(pause_seconds, self.remaining_seconds))
            if self.remaining_seconds <= 0:
                self._release(is_lost=True)
            if self._scope.reason is not None:
                return
            try:
                await self._renew(self._client._scoped(scope))
                if not await self._has_key(scope):
                    self._release(is_lost=True)
                pause_seconds = self._seconds_until_renewal
            except ClientError:
                pause_seconds = self.ttl_seconds / 10

    async def _has_key(self, parent: Scope | None = None) -> bool:
        """Return False if its key is certainly not attached to the lease. This ends in time for the next renewal."""
        if self._key is None:
            return True
        within_seconds = min(self.ttl_seconds / 3, self.remaining_seconds)
        scope = (parent or self._scope).child(within_seconds=within_seconds, refused_seconds=CLIENT_REFUSED_SECONDS)
        try:
            pair = await self._client._scoped(scope).get(self._key)
        except ClientError:
            return True
        return pair is not None and pair.lease == self.id

    # --- revoking --------------------------------------------------------------------------------

    async def revoke(self) -> None:
        """End the lease and delete its keys. If the cluster does not respond in time, go on in the background.

        After the client is closed, the lease expires by itself.
        """
        await self._revoke(_REVOKE_TIMEOUT_SECONDS)

    async def _revoke(self, within_seconds: float) -> None:
        if self._is_revoked or not self._is_here or self._client._scope.reason is not None:
            self._release()
            return
        try:
            self._is_revoked = True
            self._revoke_at_close(True)
            self._release()
            # A lease that is lost may still exist, because each new leader starts its time again. Nobody waits for that.
            if self._is_lost or not await self._try_to_revoke(self._client, within_seconds):
                self._revoke_later()
        except GeneratorExit:  # A coroutine that is garbage-collected cannot start another one.
            raise
        except BaseException:
            self._release()
            self._revoke_later()
            raise

    def _revoke_at_close(self, is_wanted: bool) -> None:
        if is_wanted:
            self._client._last_steps[self] = self._try_to_revoke
        else:
            self._client._last_steps.pop(self, None)

    def _hand_over(self) -> None:
        """From now on, `close` lets the lease expire, because the program may be at work. Raises Closed if it is too late."""
        self._revoke_at_close(False)
        self._client._scope.check()

    def _revoke_later(self) -> None:
        async def keep_revoking() -> None:
            for rounds_count in count():
                if root.reason is not None or await self._try_to_revoke(self._client):
                    return
                await root.pause(root.back_off(rounds_count))

        root = self._client._scope
        if root.reason is None:
            with suppress(NoThread):  # Then the lease expires.
                self._driver.start(keep_revoking)

    async def _try_to_revoke(self, calls: Calls, within_seconds: float | None = None) -> bool:
        """Return False if another attempt is necessary."""
        try:
            if self._is_here and self._is_of_this_cluster():
                await calls.revoke(self.id, within_seconds)
        except ClientError as error:
            if not isinstance(error, Refused) or error.status >= 500:
                return False
        self._revoke_at_close(False)
        return True

    # --- the end ---------------------------------------------------------------------------------

    def _lose(self) -> None:
        """Regard the lease as lost. An exception of a signal handler must not be taken for one of a callback."""
        self._driver.shielded(partial(self._release, is_lost=True), _CALLBACKS_SECONDS)
        self._scope.end(LeaseLost("the lease was lost"))

    def _release(self, is_lost: bool = False) -> None:
        """Stop the renewals and regard the lease as ended. With `is_lost`, call the callbacks of `on_lost`."""
        self._scope.end(LeaseLost("the lease was lost") if is_lost else RELEASED)
        if is_lost and self._is_lost:
            self._call_back()

    def _call_back(self) -> None:
        """Call each callback once, even if two threads do this at the same moment."""
        while self._callbacks:
            try:
                callback = self._callbacks.popleft()
            except IndexError:
                return
            try:
                with delaying_exit():
                    result = callback()
            except Exception:  # It must not keep the loss from the other callbacks.
                self._log_failure("on_lost")
            else:
                if isinstance(result, Coroutine):
                    self._driver.start(partial(self._finish_callback, result))

    async def _finish_callback(self, callback: Coroutine[Any, Any, object]) -> None:
        try:
            await callback
        except Exception:
            if self._client._scope.reason is None:  # Twisted's CancelledError is an Exception.
                self._log_failure("on_lost")

    def _log_failure(self, what: str) -> None:
        import_module("logging")  # Otherwise a program without it would not learn of the error.
        with suppress(Exception):  # A handler of the log may fail, too.
            self._scope.log.write("exception", "%s of the lease %d has failed", what, self.id)


async def grant_lease(client: Calls, ttl_seconds: Ttl, scope: Scope) -> Lease:
    """Return a new lease that ends with the scope, and is not renewed yet. Raises LimitReached, and the errors of a write."""
    calls, body = client._scoped(scope), msgspec.json.encode({"ttl": to_seconds(ttl_seconds)})
    deadline = calls._deadline()
    while True:
        sent_at = scope.driver.seconds()
        response = await calls._write(Request("POST", "/v1/leases", body=body))
        granted, sent_at = decode_write(response, read_lease), response.waited_until or sent_at
        lease = Lease(client, granted.lease, granted.ttl_seconds, sent_at, scope)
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
        lease._expires_at = renewed_at + lease.ttl_seconds
        return lease
