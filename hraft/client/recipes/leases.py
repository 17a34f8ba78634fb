"""`Lease`: a lease that the client renews in the background, and whose loss it detects in time.

The time to live counts from the moment when the request was sent, on the client's monotonic clock. The cluster counts from the
moment when it received the request, which is later. So the client never believes in a lease that the cluster has already ended.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from importlib import import_module
from types import TracebackType
from typing import Any

import msgspec

from hraft.client.calls import Calls
from hraft.client.errors import ClientError, Closed, KeyNotFound, LeaseLost, LeaseNotFound, Refused
from hraft.client.routing.clusters import has_same_ids
from hraft.client.routing.outcomes import decode_write
from hraft.client.transactions import Ttl, to_seconds
from hraft.client.wire.encoding import key_path, read_lease, read_pair
from hraft.client.wire.messages import Request, error_from
from hraft.old_names import OldName, lost

#: How long `revoke` waits before it goes on in the background.
_REVOKE_TIMEOUT_SECONDS = 2.0


class Lease:
    """A lease. `async with lease:` renews it in the background, and revokes it at the end."""

    def __init__(self, client: Calls, lease: int, ttl_seconds: float, granted_at: float) -> None:
        self._client = client
        self._driver = client._caller.driver
        self.id = lease
        self.ttl_seconds = ttl_seconds
        self._expires_at = granted_at + ttl_seconds
        #: After a fork, the lease stays with the parent.
        self._process_id = os.getpid()
        self._cluster = client._caller.endpoints.cluster
        #: Set when the lease was lost or revoked.
        self._ended = self._driver.latch()
        self._is_lost = False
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
        return self._is_here and not self._ended.is_set() and self.remaining_seconds > 0 and self._is_of_this_cluster()

    @property
    def _is_here(self) -> bool:
        return self._process_id == os.getpid()

    def _is_of_this_cluster(self) -> bool:
        """Whether no other cluster has replaced the one that has granted the lease. There, its id is that of another lease."""
        return has_same_ids(self._cluster, self._client._caller.endpoints.cluster)

    @property
    def remaining_seconds(self) -> float:
        """How long the lease lives at least without another renewal."""
        return self._expires_at - self._driver.seconds()

    def on_lost(self, callback: Callable[[], object]) -> None:
        """Call `callback` once when the lease is lost, or now if it is lost already. `revoke` does not count as a loss.

        In a blocking client, the callback runs in the thread that renews the lease. A coroutine function runs in the background.
        Exceptions are logged.
        """
        self._callbacks.append(callback)
        if self._is_lost:
            self._call_back()

    async def ended(self) -> bool:
        """Wait until the lease ends. Return whether it was lost, and not revoked by this client."""
        while not self._ended.is_set():
            await self._ended.wait(max(0.0, self.remaining_seconds))
            if self.remaining_seconds <= 0:
                self._release(is_lost=True)
        return self._is_lost

    def start_keepalive(self) -> Lease:
        """Renew the lease in the background from now on, three times within its time to live. Return the lease."""
        if not self._is_renewing and not self._ended.is_set():
            self._is_renewing = True
            self._client._caller.background_tasks[self] = self._release
            self._driver.start(self._keep_alive)
        return self

    async def renew(self) -> None:
        """Renew the lease once. Raises LeaseLost, and Unavailable if no node has answered."""
        if self._ended.is_set():
            raise LeaseLost(f"the lease {self.id} has ended")
        if not self._is_of_this_cluster():
            self._release(is_lost=True)
            raise LeaseLost(f"another cluster has replaced the one with the lease {self.id}")
        sent_at = self._driver.seconds()
        try:
            times = await self._client.renew(self.id, max(0.001, self.remaining_seconds))
        except LeaseNotFound as error:
            self._is_revoked = True
            self._release(is_lost=True)
            raise LeaseLost(str(error)) from error
        self._expires_at = max(self._expires_at, sent_at + times.ttl_seconds)

    async def revoke(self) -> None:
        """End the lease and delete its keys. If the cluster does not respond in time, go on in the background.

        After the client is closed, the lease expires by itself.
        """
        was_revoked, had_ended = self._is_revoked or not self._is_here, self._ended.is_set()
        self._is_revoked = True
        self._release()
        # A lease that is lost may still exist: each new leader starts its time again.
        if was_revoked or (had_ended and not self._is_lost):
            return
        is_done = False
        try:
            is_done = not had_ended and await self._try_to_revoke(_REVOKE_TIMEOUT_SECONDS)
        except GeneratorExit:
            is_done = True  # A coroutine that is garbage-collected cannot start another one.
            raise
        finally:
            if not is_done and not self._client._caller.closed.is_set():
                self._driver.start(self._keep_revoking)

    async def _try_to_revoke(self, within_seconds: float | None = None) -> bool:
        """Return False if another attempt is necessary."""
        try:
            if self._is_of_this_cluster():
                await self._client.revoke(self.id, within_seconds)
        except ClientError as error:
            return isinstance(error, Closed) or (isinstance(error, Refused) and error.status < 500)
        return True

    async def _keep_revoking(self) -> None:
        caller, rounds_count = self._client._caller, 0
        while not await self._try_to_revoke():
            await caller.closed.wait(caller.back_off(rounds_count))
            rounds_count += 1

    def _release(self, is_lost: bool = False) -> None:
        """Stop the renewals and regard the lease as ended. With `is_lost`, call the callbacks of `on_lost`."""
        self._is_lost = self._is_lost or (is_lost and not self._ended.is_set())
        self._ended.set()
        self._client._caller.background_tasks.pop(self, None)
        if self._is_lost:
            self._call_back()

    def _call_back(self) -> None:
        """Call each callback once, even if two threads do this at the same moment."""
        while self._callbacks:
            try:
                callback = self._callbacks.popleft()
            except IndexError:
                return
            try:
                result = callback()
            except Exception:  # It must not keep the loss from the other callbacks.
                self._log_failure()
            else:
                if isinstance(result, Coroutine):
                    self._driver.start(partial(self._finish_callback, result))

    async def _finish_callback(self, callback: Coroutine[Any, Any, object]) -> None:
        try:
            await callback
        except Exception:
            if not self._client._caller.closed.is_set():  # Twisted's CancelledError is an Exception.
                self._log_failure()

    def _log_failure(self) -> None:
        import_module("logging")  # Otherwise a program without it would not learn of the error.
        self._client._caller.log.write("exception", "on_lost of the lease %d has failed", self.id)

    async def __aenter__(self) -> Lease:
        return self.start_keepalive()

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self.revoke()

    @property
    def _seconds_until_renewal(self) -> float:
        """A renewal is due when two thirds of the time are left. After a slow grant or renewal, that is at once."""
        return max(0.0, self.remaining_seconds - self.ttl_seconds * 2 / 3)

    async def _keep_alive(self) -> None:
        """Renew the lease until it ends. After an error, try again until the time to live is over."""
        pause_seconds = self._seconds_until_renewal
        while True:
            await self._ended.wait(min(pause_seconds, max(0.0, self.remaining_seconds)))
            if self._ended.is_set():
                return
            if self.remaining_seconds <= 0:
                self._release(is_lost=True)
                return
            try:
                await self.renew()
                if self._key is not None and not await self._has_key(self._key):
                    self._release(is_lost=True)
                pause_seconds = self._seconds_until_renewal
            except ClientError:
                pause_seconds = self.ttl_seconds / 10

    async def _has_key(self, key: bytes) -> bool:
        """Return False if the key is certainly not attached to the lease. This ends in time for the next renewal."""
        caller = self._client._caller
        within_seconds = min(self.ttl_seconds / 3, self.remaining_seconds, caller.timeouts.deadline_seconds)
        try:
            response = await caller.call(Request("GET", key_path(key)), caller.deadline(within_seconds))
            if response.status >= 300:
                raise error_from(response)
            return read_pair(response.body).lease == self.id
        except ClientError as error:
            return not isinstance(error, KeyNotFound)


async def grant_lease(client: Calls, ttl_seconds: Ttl) -> Lease:
    """Return a new lease, which is not renewed yet. Raises LimitReached, and the errors of a write."""
    caller, body = client._caller, msgspec.json.encode({"ttl": to_seconds(ttl_seconds)})
    deadline = caller.deadline()
    while True:
        sent_at = caller.driver.seconds()
        granted = decode_write(await client._write(Request("POST", "/v1/leases", body=body)), read_lease)
        lease = Lease(client, granted.lease, granted.ttl_seconds, sent_at)
        renewed_at = caller.driver.seconds()
        if lease.remaining_seconds > lease.ttl_seconds / 3 or renewed_at >= deadline:
            return lease
        # Retries have used up its time, and the first attempt may be the one that has created it.
        try:
            await client.renew(lease.id, deadline - renewed_at)
        except LeaseNotFound:
            continue
        except ClientError:
            return lease
        lease._expires_at = renewed_at + lease.ttl_seconds
        return lease
