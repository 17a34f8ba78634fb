"""The reference of the Python API, made from the docstrings."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator
from typing import Any

import msgspec

import hraft
import hraft.testing

#: A class lists only the members that its twin lacks, or has with other arguments.
_TWINS = {
    **{f"Blocking{name}": name for name in ("JobRun", "Lease", "Lock", "Mirror", "TypedMirror", "Watch")},
    "BlockingElection": "LeaderElection",
    "BlockingClient": "AsyncioClient",
    "TwistedClient": "AsyncioClient",
}
#: Programs get the objects of other classes from calls.
_CONSTRUCTED = {
    *("AsyncioClient", "BlockingClient", "TwistedClient", "HraftService", "Cluster", "Faults", "NodeProcess"),
    *("Compare", "Delete", "Get", "Increment", "Put", "Txn", "SnapshotPolicy", "Timing"),
}


def reference() -> Iterator[str]:
    """Yield the lines for each public class and function."""
    for module in (hraft, hraft.testing):
        yield f"\n## `{module.__name__}`"
        for name in sorted(module.__all__):
            value = getattr(module, name)
            yield f"\n### {name}"
            if name in _CONSTRUCTED or (inspect.isfunction(value) and module is hraft):  # hraft.testing only has fixtures.
                yield f"\n`{_call(name, value)}`"
            if value.__doc__:
                yield _text(value.__doc__)
            if inspect.isclass(value):
                yield from _of_members(name, value)


def _of_members(name: str, kind: type) -> Iterator[str]:
    if issubclass(kind, msgspec.Struct) and name not in (*_CONSTRUCTED, "Credentials"):
        yield f"\nFields: {', '.join(f'`{field}`' for field in kind.__struct_fields__)}."
    if issubclass(kind, Exception):
        parents = kind.__mro__[1 : kind.__mro__.index(Exception)]
        bases = [each.__name__ for each in parents if each.__name__ in hraft.__all__ or each.__module__ == "builtins"]
        yield f"\nBase classes: {', '.join(f'`{base}`' for base in bases or ['Exception'])}."
    members = _members(kind)
    if twin := _TWINS.get(name):
        shared = sorted(members.keys() & _members(getattr(hraft, twin)).keys())
        yield f"\nAs in [{twin}](#{twin.lower()}): {', '.join('`' + call.partition('(')[0] + '`' for call in shared)}."
        members = {call: each for call, each in members.items() if call not in shared}
    for call, member in members.items():
        yield f"\n#### {name}.{call.partition('(')[0]}"
        if "(" in call:
            yield f"\n`{'await ' if inspect.iscoroutinefunction(inspect.unwrap(member)) else ''}{call}{_result(member)}`"
        if member.__doc__:
            yield _text(member.__doc__)


def _text(docstring: str) -> str:
    """Return a docstring in which the names of pages are links."""
    return "\n" + re.sub(r"docs/(([\w-]+\.md)(#[\w-]+)?)", r"[\2](\1)", inspect.cleandoc(docstring))


def _result(function: Any) -> str:
    annotation = inspect.signature(function).return_annotation
    return f" -> {annotation}" if isinstance(annotation, str) and annotation not in ("None", "Any") else ""


def _members(kind: type) -> dict[str, Any]:
    """Return the functions of the methods and properties that hraft defines, by how they are written."""
    own = (vars(each) for each in reversed(kind.__mro__) if each.__module__.startswith("hraft"))
    found = {}
    for name, member in sorted({name: member for names in own for name, member in names.items()}.items()):
        function = member.fget if isinstance(member, property) else getattr(member, "__func__", member)
        if not name.startswith("_") and inspect.isfunction(function) and function.__module__ != "hraft.old_names":
            found[name if isinstance(member, property) else _call(name, function)] = function
    return found


def _call(name: str, function: Any) -> str:
    """Return a name with its arguments. Only plain defaults are shown: the text of others differs between versions."""
    parameters = []
    for each in inspect.signature(function).parameters.values():
        if each.name not in ("self", "cls"):
            is_plain = each.default in (each.empty, None, ()) or type(each.default) in (bool, int, float, str, bytes)
            parameters.append(each.replace(annotation=each.empty, default=each.default if is_plain else ...))
    return f"{name}{inspect.Signature(parameters)}".replace("Ellipsis", "...")
