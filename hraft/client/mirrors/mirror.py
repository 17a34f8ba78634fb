"""`Mirror` and `TypedMirror`: all keys with a prefix in the memory of the program, as a mapping or as an instance of a model."""

from __future__ import annotations

from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, NoReturn, Protocol, TypeVar

from hraft.client.errors import InvalidSettings
from hraft.client.mirrors.follower import Follower, OnChange
from hraft.client.mirrors.typed_follower import TypedFollower
from hraft.client.results import KeyValue

if TYPE_CHECKING:
    from typing_extensions import Self

T = TypeVar("T")
F = TypeVar("F", bound=Follower)


class FollowerSlot(Generic[F]):
    """The present follower of one mirror. A fork or the pytest plugin replaces the follower, and the program's object stays."""

    def __init__(self, create: Callable[[], F]) -> None:
        self._create = create
        self.renew()

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            f"cannot pickle the mirror of {self.follower.display_prefix!r}: pass its content instead, "
            "such as `mirror.value` or `dict(mirror)`"
        )

    def renew(self) -> F:
        """Replace the follower by one that has not begun. Unless the program can notice it, it ends with the last reference."""
        follower = self.follower = self._create()
        if not follower.is_noticed:
            follower.scope.end_with(self)
        return follower

    def begun(self) -> F:
        """Return the follower for a read."""
        return self.follower

    def keep_alive(self) -> None:
        """Let the client refer to this slot, if the program can notice the mirror without a reference."""
        if self.follower.is_noticed:
            self.follower.scope.add(lambda: self)

    async def enter(self) -> None:
        """Begin an `async with` block."""
        await self.follower.begin()


class _Client(Protocol):
    def _mirror_slot(
        self, prefix: str | bytes, model: Any, on_change: OnChange | None, start_timeout_seconds: float, cache: str | None
    ) -> FollowerSlot[Any]: ...


class MirrorHandle(Generic[F]):
    """What all mirrors have."""

    _slot: FollowerSlot[F]

    @property
    def revision(self) -> int:
        """The revision of the content that the program sees. It has every write to the prefix up to this one.

        With a model, it stays behind while the store does not fit the model.
        """
        return self._slot.begun().revision

    def __repr__(self) -> str:
        return repr(self._slot.follower)


class KeysHandle(MirrorHandle[Follower], Mapping[str, KeyValue]):
    """The reads of a mirror without a model."""

    __hash__ = object.__hash__

    def __getitem__(self, name: str) -> KeyValue:
        return self._slot.begun().content[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._slot.begun().sorted_content())

    def __len__(self) -> int:
        return len(self._slot.begun().content)

    def keys(self) -> KeysView[str]:
        """Return the current names. Later changes do not affect the result."""
        return self._slot.begun().sorted_content().keys()

    def items(self) -> ItemsView[str, KeyValue]:
        """Return the current names and records. Later changes do not affect the result."""
        return self._slot.begun().sorted_content().items()

    def values(self) -> ValuesView[KeyValue]:
        """Return the current records. Later changes do not affect the result."""
        return self._slot.begun().sorted_content().values()


class SettingsHandle(MirrorHandle[TypedFollower[T]]):
    """The reads of a mirror with a model."""

    @property
    def value(self) -> T:
        """The last state of the store that fits the model. Each change replaces it: keep it in a variable to use one state.

        Raises InvalidSettings if there has been none.
        """
        return self._slot.begun().value

    @property
    def error(self) -> InvalidSettings | None:
        """Why the present state of the store is not `value`, or None if it is."""
        return self._slot.begun().error


class _AsyncMirror(MirrorHandle[F]):
    @property
    def age_seconds(self) -> float:
        """The time since a node has confirmed that the mirror is current. Without changes, that happens every 15 s."""
        return self._slot.follower.age_seconds

    async def sync(self) -> None:
        """Return when the mirror has every write that was acknowledged before. Raises Unavailable, Refused, Closed.

        This usually reads all keys again.
        """
        follower = self._slot.follower
        await follower.sync(follower.caller.deadline())

    def close(self) -> None:
        """Stop following the changes. The content remains."""
        self._slot.follower.close()

    async def __aenter__(self) -> Self:
        await self._slot.enter()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self._slot.follower.end()


class Mirror(_AsyncMirror[Follower], KeysHandle):
    """A live copy of all keys with a prefix. Reading it is as fast as reading a dict, and needs no node.

        async with client.mirror("flags/") as flags:
            flags["dark"].text  # the value of flags/dark

    It is complete when the block begins, and follows every change. All changes of one revision appear at the same moment. While
    no node responds, it keeps its content; see `age_seconds`. It can be iterated while changes arrive: an iteration, and each
    result of `items()` and `values()`, has the content of one moment.

    Names are the keys without the prefix, as text, and an iteration has them in the byte order of the keys.
    Bytes that are not UTF-8 are escaped with `surrogateescape`.
    """

    def __init__(
        self,
        client: _Client,
        prefix: str | bytes,
        on_change: OnChange | None,
        start_timeout_seconds: float,
        cache: str | None = None,
    ) -> None:
        self._slot = client._mirror_slot(prefix, None, on_change, start_timeout_seconds, cache)


class TypedMirror(_AsyncMirror[TypedFollower[T]], SettingsHandle[T]):
    """Live settings: the keys with a prefix as an instance of a model.

        async with client.mirror("web/", model=Settings) as settings:
            settings.value.page_size  # the value of web/page_size

    A state that does not fit the model never becomes `value`, and `on_change` gets its changes with the next one that does.
    A mirror that is behind skips to the last good state that has arrived.
    """

    def __init__(
        self,
        client: _Client,
        prefix: str | bytes,
        model: type[T],
        on_change: OnChange | None,
        start_timeout_seconds: float,
        cache: str | None = None,
    ) -> None:
        self._slot = client._mirror_slot(prefix, model, on_change, start_timeout_seconds, cache)
