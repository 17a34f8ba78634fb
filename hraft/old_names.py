"""The names of earlier releases. They work, with a DeprecationWarning that has the name of today.

Modules and their names are found by `find_spec` and `find_name`. For attributes, arguments and methods, the classes of today use
`OldName`, `old_arguments` and `lost`.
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

_ROUTING = ("urls", "clusters", "timeouts", "endpoints", "outcomes", "caller")
#: Modules that exist no more, which programs import or pickles name. Their names are in `hraft`, or in the modules beside them.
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
#: What `import *` takes from them.
_PUBLIC_NAMES = {
    "client.leases": ("Lease",),
    "client.locks": ("Incumbent", "LeaderElection", "Lock", "Observation"),
    "client.mirror": ("Mirror", "TypedMirror"),
    "simulation.network": ("Faults",),
}
#: Names that have changed, and where they are.
_NAMES = {
    "Asked": "hraft.testing.PendingResult",
    "BadAnswer": "hraft.BadResponse",
    "HraftClient": "hraft.TwistedClient",
    "Observer": "hraft.node.interface.Observer",
    "Options": "hraft.server.options.Options",
    "PromiseBroken": "hraft.testing.SafetyViolation",
}
#: What to use instead of a name that is private.
_ADVICE = {"Faults": "hraft.testing.Faults", "Options": "hraft.parse_options"}


def _warn(old: str, advice: str) -> None:
    """Warn at the line of the program that uses the old name."""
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
    """Fills an old module with its names, on first use."""

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create the module."""

    def exec_module(self, module: ModuleType) -> None:
        module.__getattr__ = partial(find_name, module.__name__)  # type: ignore[method-assign]
        vars(module)["__all__"] = _PUBLIC_NAMES.get(module.__name__.removeprefix("hraft."), ())


def find_name(module: str, name: str) -> Any:
    """Return what an old module had under this name. Raises AttributeError."""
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
    """The old name of an attribute or method, which can be private today: `keep_alive = OldName("renew")`."""

    def __init__(self, today: str) -> None:
        self._today = today

    def __set_name__(self, owner: Any, name: str) -> None:
        self._name = name
        # Debuggers and `unittest.mock` read all attributes in `dir`, which is no use of an old name.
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
    """Return a Deferred that fires when the lease is lost."""
    _warn("Lease.lost", "is an old name: use Lease.ended or Lease.on_lost")
    fired = import_module("twisted.internet.defer").Deferred()
    lease.on_lost(lambda: fired.callback(None))
    return fired
