"""`Mirror` and `TypedMirror`: all keys with a prefix in the memory of the program, as a mapping or as an instance of a model."""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, KeysView, Mapping, ValuesView
from copy import copy
from typing import TYPE_CHECKING, Generic, TypeVar

from hraft.client.calls import Calls
from hraft.client.change_queue import merged
from hraft.client.errors import InvalidSettings
from hraft.client.follower import NOT_BEGUN, Follower, OnChange, Pairs
from hraft.client.results import Event, KeyValue
from hraft.client.settings import SettingsReader

if TYPE_CHECKING:
    from typing_extensions import Self

T = TypeVar("T")
#: The most warnings about ignored keys after one change.
_WARNINGS_COUNT = 20


class Mirror(Follower, Mapping[str, KeyValue]):
    """A live copy of all keys with a prefix. Reading it is as fast as reading a dict, and needs no node.

        async with client.mirror("flags/") as flags:
            flags["dark"].text  # the value of flags/dark

    It is complete when the block begins, and follows every change. All changes of one revision appear at the same moment. While
    no node responds, it keeps its content; see `age_seconds`. It can be iterated while changes arrive: an iteration, and each
    result of `items()` and `values()`, has the content of one moment.

    Names are the keys without the prefix, as text. Bytes that are not UTF-8 are escaped as in file names (`os.fsdecode`).
    """

    def __getitem__(self, name: str) -> KeyValue:
        return self._content[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._content.copy())

    def __len__(self) -> int:
        return len(self._content)

    def keys(self) -> KeysView[str]:
        return self._content.copy().keys()

    def items(self) -> ItemsView[str, KeyValue]:
        return self._content.copy().items()

    def values(self) -> ValuesView[KeyValue]:
        return self._content.copy().values()

    def __repr__(self) -> str:
        return f"<mirror of {self._display_prefix!r}: {self._pairs}>"

    __hash__ = object.__hash__


class TypedMirror(Follower, Generic[T]):
    """Live settings: the keys with a prefix as an instance of a model.

        async with client.mirror("web/", model=Settings) as settings:
            settings.value.page_size  # the value of web/page_size

    A state that does not fit the model never becomes `value`, and `on_change` gets its changes with the next one that does.
    """

    def __init__(
        self, client: Calls, prefix: str | bytes, model: type[T], on_change: OnChange | None, start_timeout_seconds: float
    ) -> None:
        super().__init__(client, prefix, on_change, start_timeout_seconds)
        self._reader = SettingsReader(model, self._display_prefix)
        self._value: T | None = None
        self._error: InvalidSettings | None = None
        self._logged_reason = ""
        #: How the store differs from `value`.
        self._withheld: list[Event] = []

    @property
    def value(self) -> T:
        """The last state of the store that fits the model. Each change replaces it: keep it in a variable to use one state."""
        self._check_start()
        if self._value is None:
            raise RuntimeError(NOT_BEGUN)
        return self._value

    @property
    def error(self) -> InvalidSettings | None:
        """Why the present state of the store is not `value`, or None if it is."""
        return self._error

    def __repr__(self) -> str:
        return f"<mirror of {self._display_prefix!r} as {self._reader.model.__name__}>"

    def _check_start(self) -> None:
        error = self._error
        if self._value is None and error is not None:
            raise copy(error)  # The traceback of one object would grow with each read.

    def _inherit(self, parent: Self) -> None:
        self._value = parent._value  # A wrong value in the store must not stop each new worker.

    def _show(self, pairs: Pairs, events: list[Event]) -> list[Event]:
        self._withheld = merged([*self._withheld, *events])
        values = {name: pair.value for name, pair in pairs.items()}
        result = self._reader.read(values, [self._name(event.key) for event in self._withheld])
        if isinstance(result, InvalidSettings):
            self._error = result
            return []
        events, self._withheld = self._withheld, []
        self._value = result
        self._error = None
        return events

    def _report(self) -> None:
        with self._guard:
            logged, reason = self._logged_reason, str(self._error or "")
            self._logged_reason = reason
            warnings, self._reader.warnings = self._reader.warnings, []
        try:
            for warning in warnings[:_WARNINGS_COUNT]:
                self._caller.log.write("warning", "the mirror of %r %s", self._display_prefix, warning)
            if reason and reason != logged:
                kept = "has no value" if self._value is None else "keeps its last good value"
                self._caller.log.write("warning", "the mirror of %r %s: %s", self._display_prefix, kept, reason)
            elif logged and not reason:
                self._caller.log.write("info", "the settings under %r are valid again", self._display_prefix)
        finally:
            super()._report()
