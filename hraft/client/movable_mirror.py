"""A mirror for asyncio or Twisted that the pytest plugin moves to the node of each test, together with its client."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from hraft.client import isolation
from hraft.client.mirrors.mirror import F, FollowerSlot
from hraft.client.routing.scope import Scope


class MovableSlot(FollowerSlot[F]):
    """See `isolation.Movable`."""

    def __init__(self, create: Callable[[], F]) -> None:
        super().__init__(create)
        #: Calls a function in the event loop in which the mirror has begun.
        self._call_in_loop: Callable[[Callable[[], object]], object] | None = None
        isolation.add(self)

    @property
    def _scope(self) -> Scope:
        return self.follower.scope

    async def enter(self) -> None:
        """Begin the block, and note its event loop."""
        from asyncio import get_running_loop

        await super().enter()
        self.keep_alive()
        try:
            self._call_in_loop = get_running_loop().call_soon_threadsafe
        except RuntimeError:  # The reactor runs in the thread of the tests.
            self._call_in_loop = lambda function: function()

    def _move(self) -> None:
        if self._scope.reason is not isolation.MOVED:
            self._call_in_loop = None
        follower = self.renew()
        if self._call_in_loop is not None:
            # Its block goes on, and its reads cannot wait. The node of a test begins without keys.
            follower.begin_empty()
            self.keep_alive()
            with suppress(RuntimeError):  # The loop is closed.
                self._call_in_loop(follower.start)
