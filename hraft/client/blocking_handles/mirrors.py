"""The blocking mirrors, which load in a thread, and whose first read waits for their content."""

from __future__ import annotations

import atexit
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from types import TracebackType
from typing import TYPE_CHECKING, TypeVar

from hraft import limits
from hraft.client import isolation
from hraft.client.blocking_handles.forks import Inherited, check_process, living_objects
from hraft.client.blocking_handles.methods import check_place
from hraft.client.drivers.blocking import run
from hraft.client.drivers.blocks import block_of, owning_block
from hraft.client.errors import ClientError, Unavailable
from hraft.client.mirrors.follower import Follower
from hraft.client.mirrors.mirror import F, FollowerSlot, KeysHandle, MirrorHandle, SettingsHandle
from hraft.client.mirrors.typed_follower import TypedFollower
from hraft.client.routing.scope import FORKED, RELEASED, Scope

if TYPE_CHECKING:
    from typing_extensions import Self

T = TypeVar("T")

#: How long the first read of a mirror that has loaded in the background waits for the latest writes.
_FIRST_SYNC_SECONDS = 1.0
#: How much longer than for a node that read waits for the mirror to turn to its cache.
_CACHE_SECONDS = 3.0
#: How much longer than for a node `sync` waits for the validators of a model.
_CONVERSION_SECONDS = 10.0
#: A child that does not read a mirror connects after this time. By then, a daemon has forked again and closed its descriptors.
_AFTER_FORK_SECONDS = 1.0
#: How long the first read in a child waits for a node, before it takes the content of the parent.
_INHERITED_SECONDS = 0.25


class BlockingSlot(FollowerSlot[F], Inherited):
    """Starts the follower of a blocking mirror, and waits for it."""

    def __init__(self, create: Callable[[], F]) -> None:
        super().__init__(create)
        self.has_block = False
        self._follow_forks()

    def renew(self) -> F:
        #: Whether the program has read the mirror, and until when reads wait for its first content.
        self._is_read = False
        self._first_reading_deadline: float | None = None
        return super().renew()

    def start(self, delay_seconds: float = 0.0) -> None:
        """Load the keys, and follow their changes, in a thread."""
        self.keep_alive()
        self.follower.start(delay_seconds)

    def _after_fork(self) -> None:
        parent = self.follower
        if parent.scope.reason is FORKED:
            self.renew().inherit(parent)
            # A block belongs to the parent. Its `on_change` must not run in each process of a pool that never uses the mirror.
            if not self.has_block:
                self.start(_AFTER_FORK_SECONDS)

    @property
    def _scope(self) -> Scope:
        return self.follower.scope

    def _move(self) -> None:
        """See `isolation.Movable`. The mirror loads when it is read, unless the application waits for its changes."""
        follower = self.renew()
        if follower.has_callback and isolation.is_lasting(self):
            self.start()
            run(follower.attempted.wait(limits.CLIENT_DEADLINE_SECONDS))  # So the first write of the test is a change.

    def begun(self, timeout_seconds: float | None = None) -> F:
        """Return the follower when it has its content. Without a timeout, all reads together wait for one deadline."""
        check_process()
        follower = self.follower
        if self._is_read:
            return follower
        if not follower.followers:
            self.start()
        if follower.has_inherited:
            run(follower.attempted.wait(_INHERITED_SECONDS))
            self._is_read = True
            return follower
        caller = follower.caller
        began_at = caller.driver.seconds()
        if timeout_seconds is not None:
            until = began_at + timeout_seconds
        elif self._first_reading_deadline is not None:
            until = self._first_reading_deadline
        else:
            until = self._first_reading_deadline = began_at + min(
                caller.timeouts.deadline_seconds, follower.start_timeout_seconds
            )
        if not _wait_for_content(follower, began_at, until):
            return follower
        self._is_read = True
        # A program that writes, and then reads the mirror for the first time, expects its write. In an outage, there is none.
        if follower.has_read and not follower.is_cut_off(_FIRST_SYNC_SECONDS):
            with suppress(ClientError):
                _sync(follower, min(caller.deadline(_FIRST_SYNC_SECONDS), began_at + caller.timeouts.deadline_seconds))
        return follower


def _wait_for_content(follower: Follower, now: float, until: float) -> bool:
    """Return False if the program has closed the mirror before it had any content. Raises Unavailable, Refused, Closed."""
    run(follower.attempted.wait(max(0.0, until - now)))
    if follower.pairs is None and follower.cache is not None:
        run(follower.cache_tried.wait(min(until - follower.scope.driver.seconds(), 0.0) + _CACHE_SECONDS))
    if follower.pairs is not None:
        return True
    if follower.refusal is not None:
        raise copy(follower.refusal)  # The traceback of one object would grow with each read.
    if follower.scope.reason is RELEASED:
        return False
    follower.scope.check()
    reason = follower.caller.last_error or "no response"
    raise Unavailable(f"the mirror of {follower.display_prefix!r} has no content yet; last error: {reason}")


def _sync(follower: Follower, deadline: float) -> None:
    """Bring a mirror up to date in another thread: an exception of a signal handler would leave its copy half changed."""
    done: list[None] = []
    driver = follower.scope.driver
    driver.shielded(lambda: done.append(run(follower.sync(deadline))), deadline - driver.seconds() + _CONVERSION_SECONDS)
    if not done:
        raise Unavailable(f"the mirror of {follower.display_prefix!r} has not taken the keys in time")


@atexit.register
def _write_caches() -> None:
    """A mirror in a module is never closed, and its threads end with the program."""
    for slot in living_objects():
        if isinstance(slot, BlockingSlot) and slot.follower.cache is not None and slot.follower.scope.reason is None:
            slot.follower.cache.write_here()


class _BlockingMirror(MirrorHandle[F]):
    _slot: BlockingSlot[F]

    def __init__(self, create: Callable[[], F]) -> None:
        self._slot = BlockingSlot(create)

    @property
    def age_seconds(self) -> float:
        """The time since a node has confirmed that the mirror is current. Without changes, that happens every 15 s.

        It is infinite if the mirror could not load yet, or has begun with a cache from before the clock went back.
        """
        with suppress(ClientError):
            self._slot.begun()
        return self._slot.follower.age_seconds

    def sync(self) -> None:
        """Return when the mirror has every write that was acknowledged before. Raises Unavailable, Refused, Closed."""
        check_place()
        caller = self._slot.follower.caller
        deadline = caller.deadline()
        _sync(self._slot.begun(caller.timeouts.deadline_seconds), deadline)

    def close(self) -> None:
        """Stop following the changes. The content remains.

        This does not wait for a change that the thread of the mirror is applying, for example in a slow validator.
        """
        check_process()
        self._slot.follower.close()

    def __enter__(self) -> Self:
        slot = self._slot
        slot.has_block = True
        try:
            slot.follower.scope.end_with(block_of(self))
            slot.begun(slot.follower.start_timeout_seconds).check_start()
        except BaseException:
            # Nothing goes on in the background, and the program can try again with this object.
            if slot.follower.scope.reason is None:
                self.close()
                slot.renew()
            raise
        return self

    @owning_block
    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()


class BlockingMirror(_BlockingMirror[Follower], KeysHandle):
    """A blocking Mirror, which a thread loads and keeps up to date. Any thread or event loop can read it.

    Without a `with` block, it also runs in each forked process; with one, only in those that read it. A child begins with the
    content of its parent. Until it has loaded, reads wait for up to the deadline of the client; after that, they raise
    Unavailable at once.
    """


class BlockingTypedMirror(_BlockingMirror[TypedFollower[T]], SettingsHandle[T]):
    """A blocking TypedMirror. It begins like a BlockingMirror."""
