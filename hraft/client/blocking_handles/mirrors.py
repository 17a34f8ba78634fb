"""The blocking mirrors, which load in a thread, and whose first read waits for their content."""

from __future__ import annotations

import atexit
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from math import inf
from traceback import walk_stack
from types import TracebackType
from typing import TYPE_CHECKING, TypeVar

from hraft import limits
from hraft.client import isolation
from hraft.client.blocking_handles.forks import Inherited, check_process, living_objects
from hraft.client.blocking_handles.methods import check_place
from hraft.client.drivers import uwsgi
from hraft.client.drivers.blocking import run
from hraft.client.drivers.blocks import block_of, owning_block
from hraft.client.errors import BadResponse, ClientError, Closed, Refused, Unavailable
from hraft.client.mirrors.cache import REFRESH_SECONDS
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
#: The same wait if the parent had no thread for the mirror, so that its content can be very old.
_OLD_CONTENT_SECONDS = 3.0
#: In a mirror without a thread, a read loads the keys again after this time.
_POLL_INTERVAL_SECONDS = 1.0
#: How long such a read waits for a node, and the interval after a failure. Otherwise an outage would delay most requests.
_POLL_TIMEOUT_SECONDS, _POLL_RETRY_SECONDS = 1.0, 10.0


class BlockingSlot(FollowerSlot[F], Inherited):
    """Starts the follower of a blocking mirror, and waits for it."""

    def __init__(self, create: Callable[[], F]) -> None:
        super().__init__(create)
        if self.follower.has_callback and uwsgi.lacks_threads() and _is_at_module_level():
            raise RuntimeError(
                f"the mirror of {self.follower.display_prefix!r} cannot call on_change, because uWSGI runs no threads between "
                "requests: set its option enable-threads"
            )
        self.has_block = False
        self._inherited_seconds = _INHERITED_SECONDS
        self._follow_forks()

    def renew(self) -> F:
        """Replace the follower by one that has not begun, and decide whether it can have a thread."""
        #: Whether the program has read the mirror, and until when reads wait for its first content.
        self._is_read = False
        self._first_reading_deadline: float | None = None
        self._next_poll_at = self._next_cache_write_at = -inf
        follower = super().renew()
        #: Whether reads load the keys, because uWSGI allows no thread in this process. Threads do run during a request, so a
        #: mirror with `on_change` that a request creates gets its thread.
        self.is_polling = uwsgi.will_fork() or (uwsgi.lacks_threads() and not follower.has_callback)
        return follower

    def start(self, delay_seconds: float = 0.0) -> None:
        """Load the keys, and follow their changes, in a thread."""
        self.keep_alive()
        if not self.is_polling:
            self.follower.start(delay_seconds)
        elif uwsgi.will_fork():
            uwsgi.call_after_fork(_start_in_worker)
            if self.follower.has_callback and self.follower.pairs is None:
                # A worker can be forked much later. Its `on_change` must get all changes since the import.
                self._load(self.follower.scope.driver.seconds() + _POLL_TIMEOUT_SECONDS)

    def _after_fork(self) -> None:
        parent = self.follower
        if parent.scope.reason is FORKED:
            had_no_thread = self.is_polling
            follower = self.renew()
            follower.inherit(parent)
            if had_no_thread:
                self._inherited_seconds = _OLD_CONTENT_SECONDS
                follower.has_old_content = follower.has_inherited
            # A block belongs to the parent. Its `on_change` must not run in each process of a pool that never uses the mirror.
            if not self.has_block:
                self.start(0.0 if had_no_thread else _AFTER_FORK_SECONDS)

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
        if self.is_polling:
            return self._poll(timeout_seconds)
        if not follower.followers:
            self.start()
        if follower.has_inherited:
            run(follower.attempted.wait(self._inherited_seconds))
            self._is_read = True
            return follower
        caller = follower.caller
        began_at = caller.driver.seconds()
        if not _wait_for_content(follower, began_at, self._content_deadline(began_at, timeout_seconds)):
            return follower
        self._is_read = True
        # A program that writes, and then reads the mirror for the first time, expects its write. In an outage, there is none.
        if follower.has_read and not follower.is_cut_off(_FIRST_SYNC_SECONDS):
            with suppress(ClientError):
                _sync(follower, min(caller.deadline(_FIRST_SYNC_SECONDS), began_at + caller.timeouts.deadline_seconds))
        return follower

    def _content_deadline(self, now: float, timeout_seconds: float | None) -> float:
        """Return until when a read waits for the first content."""
        if timeout_seconds is not None:
            return now + timeout_seconds
        if self._first_reading_deadline is None:
            follower = self.follower
            self._first_reading_deadline = now + min(follower.caller.timeouts.deadline_seconds, follower.start_timeout_seconds)
        return self._first_reading_deadline

    def _poll(self, timeout_seconds: float | None) -> F:
        """Like `begun`, for a mirror without a thread: load the keys in the calling thread if they are missing or old."""
        follower = self.follower
        now = follower.scope.driver.seconds()
        deadline = -inf
        if follower.pairs is None and follower.refusal is None:
            deadline = self._content_deadline(now, timeout_seconds)
        # A change would start a thread for `on_change`. The workers deliver the changes instead.
        if now >= self._next_poll_at and (follower.pairs is None or not follower.has_callback):
            deadline = max(deadline, now + _POLL_TIMEOUT_SECONDS)
        if deadline > now and follower.scope.reason is None:
            self._load(deadline)
        if follower.pairs is None:
            follower.cache_tried.set()  # No thread is reading the cache.
            _wait_for_content(follower, now, now)
        return follower

    def _load(self, deadline: float) -> None:
        follower = self.follower
        seconds = follower.scope.driver.seconds
        earlier_pairs = follower.pairs
        self._next_poll_at = deadline  # A log handler may read the mirror during the load.
        pause_seconds = _POLL_RETRY_SECONDS
        try:
            with uwsgi.forbidding_threads():
                run(follower.load(deadline))
            if follower.cache is not None and (follower.pairs != earlier_pairs or seconds() >= self._next_cache_write_at):
                self._next_cache_write_at = seconds() + REFRESH_SECONDS
                follower.cache.write_here()
            pause_seconds = _POLL_INTERVAL_SECONDS
        except (Unavailable, Closed):
            pass  # The client has logged the outage.
        except (Refused, BadResponse) as error:
            follower.refusal = error
            follower.scope.log.write("warning", "the mirror of %r cannot read its keys: %s", follower.display_prefix, error)
        self._next_poll_at = seconds() + pause_seconds


def _is_at_module_level() -> bool:
    """Return whether the present call comes from the code of a module, as during an import, and not from a request."""
    return any(frame.f_code.co_name == "<module>" for frame, _ in walk_stack(None))


def _start_in_worker() -> None:
    """Start the mirrors in a new uWSGI worker. Without a master, worker 1 is the process that has created them."""
    check_process()
    for slot in living_objects():
        if isinstance(slot, BlockingSlot) and slot.is_polling and not uwsgi.lacks_threads():
            slot.is_polling = False
            slot.start()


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
        if not isinstance(slot, BlockingSlot) or slot.is_polling:  # A polling mirror writes its cache when it loads.
            continue
        if slot.follower.cache is not None and slot.follower.scope.reason is None:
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
        follower = self._slot.begun(caller.timeouts.deadline_seconds)
        with uwsgi.forbidding_threads(self._slot.is_polling):
            _sync(follower, deadline)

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
