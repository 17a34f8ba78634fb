"""A provider for OpenFeature, the standard API for feature flags (docs/libraries.md#openfeature).

    api.set_provider(HraftProvider(BlockingClient(), "web/flags/"))

The rules of a flag are evaluated by `openfeature-flagd-core`. `HraftProvider` is the only public name in this module.
"""

from __future__ import annotations

import json
import logging
import os
import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from math import inf
from time import monotonic
from typing import Any, TypeAlias
from uuid import UUID
from weakref import WeakSet

from hraft import BlockingClient, BlockingMirror, Change, HraftError
from hraft.extras import needing_extra

with needing_extra(__name__, "openfeature"):
    from openfeature.contrib.tools.flagd.core import FlagdCore
    from openfeature.evaluation_context import EvaluationContext
    from openfeature.event import ProviderEvent, ProviderEventDetails
    from openfeature.exception import FlagNotFoundError, ParseError, ProviderNotReadyError, TargetingKeyMissingError
    from openfeature.flag_evaluation import FlagResolutionDetails, FlagValueType, Reason
    from openfeature.provider import AbstractProvider, FeatureProvider, Metadata

__all__ = ["HraftProvider"]

_Object: TypeAlias = Sequence[FlagValueType] | Mapping[str, FlagValueType]
#: One of the `resolve_..._value` methods of `FlagdCore`.
_Evaluate: TypeAlias = Callable[[FlagdCore, str, Any, EvaluationContext | None], FlagResolutionDetails[Any]]

#: A node confirms a mirror every 15 s, so a mirror of this age has missed three confirmations.
_STALE_SECONDS = 45.0
#: The variant for each spelling of a boolean that typed settings accept.
_VARIANTS = {
    **dict.fromkeys(("true", "on", "yes", "1", "y", "t"), "on"),
    **dict.fromkeys(("false", "off", "no", "0", "n", "f"), "off"),
}
_PERCENTAGE = re.compile(r"([0-9]{1,3}(?:\.[0-9]{1,2})?|\.[0-9]{1,2})\s*%")
#: 100 %, in hundredths of a percent.
_WHOLE = 10_000

_log = logging.getLogger("hraft")


class _Flag:
    """One version of one flag. Each has its own evaluator, so that a broken flag cannot affect the others."""

    def __init__(self, name: str, value: bytes) -> None:
        self.value = value
        self.core = FlagdCore()
        self.needs_targeting_key = False
        #: The results that do not depend on the caller, for each type that was requested.
        self.static_results: dict[_Evaluate, FlagResolutionDetails[Any]] = {}
        #: Why the value cannot be loaded, or an empty string.
        self.problem = ""
        try:
            self.core.set_flags({"flags": {name: self._definition(value.decode("utf-8-sig").strip())}})
        except ParseError as error:
            self.problem = f"it is not in flagd's format: {error.error_message or error.__cause__}"
        except (ValueError, RecursionError) as error:
            self.problem = str(error)

    def _definition(self, text: str) -> object:
        """Return the flag in flagd's format. Raises ValueError."""
        if text.startswith("{"):
            return json.loads(text)
        switch = {"state": "ENABLED", "variants": {"on": True, "off": False}}
        if text.lower() in _VARIANTS:
            return {**switch, "defaultVariant": _VARIANTS[text.lower()]}
        match = _PERCENTAGE.fullmatch(text)
        if match is None or (weight := round(float(match[1]) * 100)) > _WHOLE:
            raise ValueError("write on, off, a percentage from 0% to 100% with up to two decimals, or a JSON object")
        if weight in (0, _WHOLE):
            return {**switch, "defaultVariant": "on" if weight else "off"}
        self.needs_targeting_key = True
        # The weights have a fixed sum, and "on" comes first. So a larger percentage includes the users of a smaller one.
        return {**switch, "defaultVariant": "off", "targeting": {"fractional": [["on", weight], ["off", _WHOLE - weight]]}}


def _with_string_key(name: str, context: EvaluationContext | None) -> EvaluationContext:
    """Convert a user id to a string, or raise an error. The library would exclude each such user from a percentage."""
    key: object = None if context is None else context.targeting_key
    if not isinstance(key, int | UUID):
        raise TargetingKeyMissingError(f'{name!r} is a percentage, so pass a user as a string, as in EvaluationContext("user-7")')
    return EvaluationContext(str(key))


class HraftProvider(AbstractProvider):
    """Provides each key below `prefix` as a flag. `options`, such as `cache`, are passed to `client.mirror`.

    A check reads only memory, except that the first check waits like the first read of a mirror.
    """

    def __init__(self, client: BlockingClient, prefix: str | bytes, **options: Any) -> None:
        if not isinstance(client, BlockingClient):
            raise TypeError(f"HraftProvider needs a BlockingClient, also in an async program, and not {type(client).__name__}")
        if "model" in options:
            raise TypeError("HraftProvider takes no model, because each key is one flag")
        super().__init__()
        self._prefix = prefix.decode() if isinstance(prefix, bytes) else prefix
        self._flags: dict[str, _Flag] = {}
        self._is_stale = False
        #: The mirror cannot be stale before this time. Reading its age would cost as much as the rest of a check.
        self._fresh_until = -inf
        self._on_change = options.pop("on_change", None)
        self._open: Callable[[], BlockingMirror] = partial(client.mirror, prefix, on_change=self._changed, **options)
        self._mirror: BlockingMirror | None = self._open()
        _providers.add(self)

    def get_metadata(self) -> Metadata:
        return Metadata(name="hraft")

    def attach(self, on_emit: Callable[[FeatureProvider, ProviderEvent, ProviderEventDetails], None]) -> None:
        """Become ready before `set_provider` returns.

        The SDK would only do so in a thread. An immediate check could overtake that thread, and a forked child lacks the thread.
        """
        super().attach(on_emit)
        self.emit_provider_ready(ProviderEventDetails())

    def shutdown(self) -> None:
        """Close the mirror, but not the client. If the provider is used again, it opens a new mirror."""
        mirror, self._mirror = self._mirror, None
        if mirror is not None:
            mirror.close()

    def resolve_boolean_details(
        self, flag_key: str, default_value: bool, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[bool]:
        return self._resolve(FlagdCore.resolve_boolean_value, flag_key, default_value, evaluation_context)

    def resolve_string_details(
        self, flag_key: str, default_value: str, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[str]:
        return self._resolve(FlagdCore.resolve_string_value, flag_key, default_value, evaluation_context)

    def resolve_integer_details(
        self, flag_key: str, default_value: int, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[int]:
        return self._resolve(FlagdCore.resolve_integer_value, flag_key, default_value, evaluation_context)

    def resolve_float_details(
        self, flag_key: str, default_value: float, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[float]:
        return self._resolve(FlagdCore.resolve_float_value, flag_key, default_value, evaluation_context)

    def resolve_object_details(
        self, flag_key: str, default_value: _Object, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[_Object]:
        return self._resolve(FlagdCore.resolve_object_value, flag_key, default_value, evaluation_context)

    def _resolve(
        self, evaluate: _Evaluate, name: str, default: object, context: EvaluationContext | None
    ) -> FlagResolutionDetails[Any]:
        mirror = self._mirror
        if mirror is None:
            mirror = self._mirror = self._open()
        if monotonic() > self._fresh_until:
            self._check_age(mirror)
        try:
            value = mirror[name].value
        except KeyError:
            raise FlagNotFoundError(f"there is no key {self._prefix + name!r}") from None
        except HraftError as error:
            raise ProviderNotReadyError(str(error)) from error

        flag = self._flags.get(name)
        if flag is None or flag.value != value:
            flag = self._flags[name] = _Flag(name, value)
            if flag.problem:
                _log.warning(
                    "cannot load the flag %r, so its checks return their defaults: %s", self._prefix + name, flag.problem
                )
        if evaluate in flag.static_results:
            return flag.static_results[evaluate]
        if flag.problem:
            raise ParseError(f"cannot load the flag {self._prefix + name!r}: {flag.problem}")
        if flag.needs_targeting_key and not (context and context.targeting_key and isinstance(context.targeting_key, str)):
            context = _with_string_key(name, context)
        result = evaluate(flag.core, name, default, context)
        if result.reason is Reason.STATIC:
            flag.static_results[evaluate] = result
        return result

    def _check_age(self, mirror: BlockingMirror) -> None:
        """Emit an event if the flags have become stale, or are current again."""
        age_seconds = mirror.age_seconds
        self._fresh_until = monotonic() + _STALE_SECONDS - age_seconds
        was_stale, self._is_stale = self._is_stale, age_seconds > _STALE_SECONDS
        if self._is_stale and not was_stale:
            message = f"the flags below {self._prefix!r} are not up to date: no node serves them, or their client is closed"
            _log.warning("%s", message)
            self.emit_provider_stale(ProviderEventDetails(message=message))
        elif was_stale and not self._is_stale:
            self.emit_provider_ready(ProviderEventDetails())

    def _changed(self, change: Change) -> object:
        names = set()
        for event in change.events:
            name = event.key.decode(errors="surrogateescape").removeprefix(self._prefix)
            names.add(name)
            if event.kind == "delete":
                self._flags.pop(name, None)
        self.emit_provider_configuration_changed(ProviderEventDetails(flags_changed=sorted(names)))
        return None if self._on_change is None else self._on_change(change)


_providers: WeakSet[HraftProvider] = WeakSet()


def _forget_evaluators() -> None:
    """Run in a forked child. Each evaluator has a lock, which another thread of the parent may have held at the fork."""
    for provider in _providers:
        provider._flags.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_evaluators)
