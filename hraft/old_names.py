"""Keeps the names of earlier releases working, with a DeprecationWarning that gives the current name, unless that is private.

`find_spec` provides removed modules, and `find_name` provides the old names in removed and current modules. Current classes use
`OldName`, `old_arguments` and `lost` to provide their old attributes, arguments and methods.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable
from functools import partial, wraps
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])

_ROUTING = ("urls", "clusters", "timeouts", "endpoints", "outcomes", "caller", "failures", "endpoint_check", "exchange")
#: Removed modules that applications may still import, or that pickles may refer to. Each maps to the current modules in which its
#: names are looked up. Names that are not found there are looked up in `hraft` itself.
_MODULES: dict[str, tuple[str, ...]] = {
    "assembly": (),
    "client.blocking": (),
    "client.leases": (),
    "client.locks": (),
    "client.messages": ("client.wire.messages",),
    "client.mirror": (),
    "client.retry": ("client.wire.messages", *(f"client.routing.{name}" for name in _ROUTING)),
    "credentials": (),
    "interfaces": (),
    "options": (),
    "settings": (),
    "simulation.network": ("simulation.machine.network",),
}
#: The names that `from ... import *` imports from each removed module.
_PUBLIC_NAMES = {
    "client.leases": ("Lease",),
    "client.locks": ("Incumbent", "LeaderElection", "Lock", "Observation"),
    "client.mirror": ("Mirror", "TypedMirror"),
    "simulation.network": ("Faults",),
}
#: Maps the old name of a class to its current location, for classes that were renamed or cannot be found through `_MODULES`.
_NAMES = {
    "Asked": "hraft.testing.PendingResult",
    "BadAnswer": "hraft.BadResponse",
    "HraftClient": "hraft.TwistedClient",
    "Observer": "hraft.node.interface.Observer",
    "Options": "hraft.server.options.Options",
    "PromiseBroken": "hraft.testing.SafetyViolation",
}
#: The public replacement that the warning recommends for an old name whose current location is private.
_ADVICE = {"Faults": "hraft.testing.Faults", "Options": "hraft.parse_options"}


def _warn(old: str, advice: str) -> None:
    """Issue a DeprecationWarning that points at the application's line that uses the old name."""
    frame = sys._getframe(1)
    while frame.f_back is not None and _is_internal(frame.f_globals.get("__name__", "")):
        frame = frame.f_back
    module, registry = frame.f_globals.get("__name__", ""), frame.f_globals.setdefault("__warningregistry__", {})
    warnings.warn_explicit(f"{old} {advice}", DeprecationWarning, frame.f_code.co_filename, frame.f_lineno, module, registry)


def _is_internal(module: str) -> bool:
    return module == "hraft" or module.startswith(("hraft.", "importlib.", "_frozen_importlib"))


# --- modules ----------------------------------------------------------------------------------------


def find_spec(module: str) -> ModuleSpec | None:
    """Return the spec of an old module, or None."""
    return ModuleSpec(module, _Loader()) if module.removeprefix("hraft.") in _MODULES else None  # type: ignore[arg-type]


class _Loader:
    """The loader of a removed module. It creates an empty module that looks up each name on first use."""

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create the module."""

    def exec_module(self, module: ModuleType) -> None:
        module.__getattr__ = partial(find_name, module.__name__)  # type: ignore[method-assign]
        vars(module)["__all__"] = _PUBLIC_NAMES.get(module.__name__.removeprefix("hraft."), ())


def find_name(module: str, name: str) -> Any:
    """Return the object that `module` had under the old `name`, with a DeprecationWarning. Raises AttributeError."""
    moved = _NAMES.get(name)
    if moved is None and not name.startswith("_"):
        places = (f"hraft.{each}" for each in _MODULES.get(module.removeprefix("hraft."), ()))
        moved = next((f"{place}.{name}" for place in places if hasattr(import_module(place), name)), None)
    place, _, today = (moved or f"hraft.{name}").rpartition(".")
    if moved is None and name not in import_module("hraft").__all__:
        raise AttributeError(f"module {module!r} has no attribute {name!r}")
    _warn(f"{module}.{name}", f"is an old name: use {_ADVICE.get(name, f'{place}.{today}')}")
    found = sys.modules[module].__dict__[name] = getattr(import_module(place), today)
    return found


# --- attributes and arguments -----------------------------------------------------------------------


class OldName:
    """A descriptor that forwards a deprecated attribute or method, with a warning: `keep_alive = OldName("renew")`.

    The current name may be private.
    """

    def __init__(self, today: str) -> None:
        self._today = today

    def __set_name__(self, owner: Any, name: str) -> None:
        self._name = name
        # Hide old names from `dir`. Debuggers and `unittest.mock` read every attribute that `dir` lists, which would cause false
        # warnings.
        owner._old_names = {name, *getattr(owner, "_old_names", ())}
        owner.__dir__ = lambda instance: {*object.__dir__(instance)} - instance._old_names

    def __get__(self, instance: object, owner: type) -> Any:
        if instance is not None:
            is_private = self._today.startswith("_")
            advice = "is private and can change in any release" if is_private else f"is an old name: use {self._today}"
            _warn(f"{owner.__name__}.{self._name}", advice)
        return getattr(owner if instance is None else instance, self._today)


def old_arguments(**names: str) -> Callable[[F], F]:
    """Let a function accept old names of its arguments: `@old_arguments(patience_seconds="reconnect_timeout_seconds")`."""

    def decorate(function: F) -> F:
        @wraps(function)
        def call(*arguments: Any, **options: Any) -> Any:
            for old in names.keys() & options.keys():
                _warn(f"the argument {old}", f"is an old name: use {names[old]}")
                options[names[old]] = options.pop(old)
            return function(*arguments, **options)

        return cast(F, call)

    return decorate


def lost(lease: Any) -> Any:
    """Implement the deprecated `Lease.lost`: return a Deferred that fires when the lease is lost."""
    _warn("Lease.lost", "is an old name: use Lease.ended or Lease.on_lost")
    fired = import_module("twisted.internet.defer").Deferred()
    lease.on_lost(lambda: fired.callback(None))
    return fired
