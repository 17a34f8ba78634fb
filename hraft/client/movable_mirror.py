"""Lets the pytest plugin redirect an asyncio or Twisted mirror, along with its client, to the node of each test."""

from collections.abc import Callable
from contextlib import suppress

from hraft.client import isolation
from hraft.client.mirrors.mirror import SynchronizerSlot
from hraft.client.mirrors.synchronizer import Synchronizer
from hraft.client.routing.scope import Scope


class MovableSlot[F: Synchronizer](SynchronizerSlot[F]):
    """Holds a mirror's current `Synchronizer`, and replaces it when the pytest plugin switches nodes (`isolation.Movable`)."""

    def __init__(self, create: Callable[[], F]) -> None:
        super().__init__(create)
        #: Schedules a function in the event loop that entered the mirror's `async with` block. None until the block is entered.
        self._call_in_loop: Callable[[Callable[[], object]], object] | None = None
        isolation.add(self)

    @property
    def _scope(self) -> Scope:
        return self.synchronizer.scope

    async def enter(self) -> None:
        """Enter the mirror's `async with` block, and remember the current event loop."""
        from asyncio import get_running_loop

        await super().enter()
        self.keep_alive()
        try:
            self._call_in_loop = get_running_loop().call_soon_threadsafe
        # No asyncio loop is running, so this is Twisted. Its reactor runs in the same thread as the tests, so functions can be
        # called directly.
        except RuntimeError:
            self._call_in_loop = lambda function: function()

    def _move(self) -> None:
        if self._scope.reason is not isolation.MOVED:
            self._call_in_loop = None
        synchronizer = self.renew()
        if self._call_in_loop is not None:
            # The mirror's `async with` block is still open, and reads from an asyncio or Twisted mirror cannot wait for it to
            # load. So start with an empty copy. The node of a test starts without keys, too.
            synchronizer.begin_empty()
            self.keep_alive()
            with suppress(RuntimeError):  # The loop is closed.
                self._call_in_loop(synchronizer.start)
