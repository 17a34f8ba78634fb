"""Reads a file of feature flags, with one key for each flag.

The file is in flagd's format, with a table `flags`, or is itself a table of flags. A flag is a short value or a definition.

Each flag gets a copy of the file's `metadata`, and of the `$evaluators` that it refers to.

In YAML, an unquoted `yes`, `no`, `on` or `off` is a string inside an object, a list or a comparison, so the import warns about
it.
"""

from collections.abc import Iterable
from contextlib import suppress
from datetime import date, time
from typing import Any, Final

from msgspec import Raw

from hraft import limits
from hraft.cli.importing.key_files.entries import REPORTED_PROBLEMS_COUNT, BooleanWord, Incomplete
from hraft.cli.importing.key_files.formats import read_document, read_keys
from hraft.cli.importing.key_files.nested import Typed, all_parts, json_of
from hraft.cli.printing import Warn, quoted

#: The most bytes that the references of all flags together may add to a file. The copies of its metadata have the same limit.
_REFERENCED_BYTES: Final = 16_000_000
#: At the top level of a file, these names belong to flagd's format, and are not flags.
SHARED_FIELDS: Final = ("$schema", "$evaluators")
_COMPARISONS: Final = ("==", "!=", "===", "!==", "in")


def read_flags(data: bytes, file_name: str, kind: str | None, warn: Warn) -> tuple[dict[bytes, bytes], dict[bytes, str]]:
    """Return the value to store for each flag, and a reason for each flag that has no such value. Raises ValueError."""
    document = read_document(data, file_name, kind, warn)
    if document is None:
        return read_keys(data, file_name, kind, warn), {}
    flags, metadata = _flags_and_metadata(document, warn)
    definitions = [flag for flag in flags.values() if _is_definition(flag)]
    if definitions and any("defaultVariant" in each and not _is_definition(each["defaultVariant"]) for each in (flags, document)):
        raise ValueError("a defaultVariant is outside its flag; move it beside the flag's state and variants")
    with suppress(RecursionError):  # The loop below reports this error.
        if len(json_of(metadata)) * sum(isinstance(flag, dict) for flag in flags.values()) > _REFERENCED_BYTES:
            raise ValueError(f"the flags' copies of the file's metadata have more than {_REFERENCED_BYTES:,} bytes; shorten it")
    evaluators = _Evaluators(_table(document, "$evaluators"))
    values, problems = {}, {}
    for name, flag in flags.items():
        key = name.encode()
        try:
            values[key] = _stored_value(flag, evaluators, metadata)
        except ValueError as error:
            problems[key] = str(error)
        except RecursionError:
            problems[key] = "it is nested too deeply"
    lines = {word.line for word in _doubtful_words(definitions, _table(document, "$evaluators"))}
    for line in sorted(lines)[:REPORTED_PROBLEMS_COUNT]:
        warn(f"line {line}: an unquoted yes, no, on or off is a string here; write true or false, or put the word in quotes")
    return values, problems


def _doubtful_words(definitions: list[dict[str, Any]], shared_rules: dict[str, Any]) -> list[BooleanWord]:
    """Return the words inside objects, lists and comparisons. In other places, `on` is a switch, or the name of a variant."""
    variants = [variant for flag in definitions for variant in flag["variants"].values() if isinstance(variant, dict | list)]
    values = all_parts(variants)
    for part in all_parts([*shared_rules.values(), *(flag.get("targeting") for flag in definitions)]):
        if isinstance(part, dict):
            values += all_parts([part.get(operator) for operator in _COMPARISONS], opens_tables=False)
    return [value for value in values if isinstance(value, BooleanWord)]


def path_of_definitions(values: Iterable[bytes]) -> tuple[str, ...] | None:
    """Return the path of the table with flag definitions in a file that was read as settings, or None if there is none."""
    for value in values:
        if isinstance(value, Typed) and value in (b"ENABLED", b"DISABLED"):
            match value.path:
                case ("flags", name, "state") if _is_definition(value.root[name]):
                    return ("flags",)
                case (_, "state") if _is_definition(value.root):
                    return ()
    return None


def _is_definition(value: object) -> bool:
    return isinstance(value, dict) and isinstance(value.get("state"), str) and isinstance(value.get("variants"), dict)


def _table(document: dict[str, Any], name: str) -> dict[str, Any]:
    table = document.get(name) or {}
    if not isinstance(table, dict):
        raise ValueError(f"{name} must be a table of names")
    return table


def _flags_and_metadata(document: dict[str, Any], warn: Warn) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the table of flags, and the metadata that all these flags share."""
    match document:
        case {"flags": [_, *_]}:
            raise ValueError("`flags` is a list; write a table, in which the `key` of each flag becomes its name")
        case {"kind": "FeatureFlag" | "ConfigMap", "metadata": {"name": _}} if "flags" not in document:
            raise ValueError("it is a Kubernetes resource; import only its flags, which are below `spec.flagSpec` or in `data`")
    entries = {name: value for name, value in document.items() if name not in SHARED_FIELDS}
    if not isinstance(entries.get("flags"), dict | list) or _is_definition(entries["flags"]):
        return entries, {}
    for name, value in entries.items():
        if _is_definition(value):
            raise ValueError(f"the flag {quoted(name)} is outside the table `flags`; move it into that table")
        if name not in ("flags", "metadata"):
            warn(Incomplete(f"{quoted(name)} is left out, because it is outside the table `flags`"))
    return _table(entries, "flags"), _table(entries, "metadata")


def _stored_value(flag: Any, evaluators: _Evaluators, metadata: dict[str, Any]) -> bytes:
    if isinstance(flag, date | time):
        return flag.isoformat().encode()
    if isinstance(flag, str):
        return flag.encode()
    if flag is None:
        raise ValueError("it has no value")
    if isinstance(flag, list):
        raise ValueError("a list is not a flag; make the list a variant of a definition")
    if isinstance(flag, dict):
        flag = dict(flag)
        if "targeting" in flag:
            flag["targeting"] = evaluators.expanded(flag["targeting"])
        if metadata:
            flag["metadata"] = {**metadata, **_table(flag, "metadata")}
    return json_of(flag)


class _Evaluators:
    """Replaces each `{"$ref": NAME}` in a rule with the shared rule of that name.

    Each shared rule is expanded only once, and sizes are checked before any text is built. So references that multiply each other
    are refused quickly.
    """

    def __init__(self, rules: dict[str, Any]) -> None:
        self._rules = rules
        self._expanded: dict[str, Raw] = {}
        self._added_bytes = 0

    def expanded(self, rule: Any, outer_names: tuple[str, ...] = ()) -> Raw:
        """Return a rule as JSON without references. `outer_names` are the shared rules that contain it. Raises ValueError."""
        added_bytes = 0

        def replaced(part: Any) -> Any:
            nonlocal added_bytes
            if isinstance(part, list):
                return [replaced(item) for item in part]
            if not isinstance(part, dict):
                return part
            if "$ref" not in part:
                return {name: replaced(item) for name, item in part.items()}
            if len(part) > 1 or not isinstance(part["$ref"], str):
                raise ValueError('a reference must have the form {"$ref": "name"}, without other fields')
            shared = self._shared_rule(part["$ref"], outer_names)
            added_bytes += len(shared)
            return shared

        result = replaced(rule)
        if added_bytes > limits.REQUEST_BODY_BYTES:
            raise ValueError(f"its references make it larger than {limits.REQUEST_BODY_BYTES:,} bytes, the limit for a value")
        self._added_bytes += added_bytes
        if added_bytes and self._added_bytes > _REFERENCED_BYTES:
            raise ValueError(f"the references of the file add more than {_REFERENCED_BYTES:,} bytes in total")
        return Raw(json_of(result))

    def _shared_rule(self, name: str, outer_names: tuple[str, ...]) -> Raw:
        if name in outer_names:
            raise ValueError(f"the $ref {quoted(name)} is circular")
        if name not in self._rules:
            raise ValueError(f"the $ref {quoted(name)} is missing from $evaluators")
        if name not in self._expanded:
            self._expanded[name] = self.expanded(self._rules[name], (*outer_names, name))
        return self._expanded[name]
