"""Checks that a mirror of a file's keys gets the settings that the model's library builds from the file itself.

A key holds only bytes, so a mirror converts each value by the annotation of its field. A validator can depend on the type or the
order that its input has in the file, and no annotation shows that. So the import builds both instances, and compares them.

The manual documents some differences, such as `false` in a field `bool | str`, and these get only a warning. Validators may
compute other fields from such a value. To tell these consequences from other differences, the library gets the file once more,
with the documented differences applied. Each difference that remains is an error.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime, time, timedelta
from decimal import Decimal
from typing import Any, NamedTuple

from hraft.cli.store.instance_differences import Difference, differences
from hraft.client.mirrors.settings.conversion import Conversion
from hraft.client.mirrors.settings.documents import Document
from hraft.client.mirrors.settings.models import MISSING, convert, fields_of, is_pydantic, is_same
from hraft.client.mirrors.settings.paths import Path, field_at, folder_of, path_of, value_at

#: A difference counts only if so many further instances confirm it. A random default with few values can be equal by chance.
_CONFIRMATIONS_COUNT = 8
_IS_NOT_BASE64 = "it is read as the bytes themselves; msgspec alone would decode it as base64"
_KEEPS_DIGITS = "it keeps its digits as they are written; a parser of the file would round them to a float"
_IS_TIMESTAMP = "the model gets the date or time as a string; a YAML library would convert it first"


class ChangedInput(NamedTuple):
    """A place where the model gets another input from the store than from the file."""

    path: Path
    #: What the model gets, in words, such as "int from the file, but str from the store".
    change: str
    stored: object = None


@dataclass
class FileComparison:
    """How the instance from the keys differs from the instance from the file. Paths are without the prefix."""

    #: False if the model refuses the keys. Then only `wrong` has content.
    has_instances: bool
    #: The places of all differences in value, including the documented ones.
    differing: set[Path] = field(default_factory=set)
    #: The differences that are errors, each with the inputs that may have caused it.
    wrong: dict[Path, list[ChangedInput]] = field(default_factory=dict)
    #: The mappings that have their entries in another order.
    reordered: set[Path] = field(default_factory=set)
    #: The places that have another value in each instance, such as the current time.
    varying: set[Path] = field(default_factory=set)
    #: The keys with a documented difference that the reader of the keys cannot know, each with an explanation.
    documented: dict[str, str] = field(default_factory=dict)
    #: Changed inputs whose effect is unknown, because their field has another value in each instance.
    uncompared: list[ChangedInput] = field(default_factory=list)


class Places:
    """A set of paths that finds its members above, at and below another path."""

    def __init__(self, paths: Iterable[Path]) -> None:
        self._paths = dict.fromkeys(paths)
        self._below: dict[Path, list[Path]] = {}
        for path in self._paths:
            for length in range(len(path)):
                self._below.setdefault(path[:length], []).append(path)

    def at_or_above(self, path: Path) -> list[Path]:
        return [path[:length] for length in range(len(path) + 1) if path[:length] in self._paths]

    def below(self, path: Path) -> list[Path]:
        return self._below.get(path, [])

    def overlapping(self, path: Path) -> list[Path]:
        return self.at_or_above(path) + self.below(path)


def compare(
    model: Any, parsed: Mapping[str, object], conversion: Conversion, doubts: Collection[str], timestamps: Collection[str]
) -> FileComparison | None:
    """Compare a parsed file with the conversion of its keys. Return None if the library cannot build the file by itself.

    `doubts` are the keys whose text cannot tell its type, and `timestamps` are the keys with an unquoted date of YAML.
    """
    document = conversion.document
    if _has_flat_names(parsed, document):
        return None
    file: object = parsed
    of_file = _instance(model, file)
    if of_file is MISSING and timestamps:  # The date is meant as a string.
        file = _with_stored_values(parsed, document, timestamps)
        of_file = _instance(model, file)
    if of_file is MISSING:
        return None
    result = FileComparison(has_instances=not conversion.wrong, documented=dict.fromkeys(timestamps, _IS_TIMESTAMP))
    for path, _, stored in _changed_inputs(file, document.content, (), document):
        if isinstance(stored, bytes) and not is_pydantic(model):
            result.documented["/".join(path)] = _IS_NOT_BASE64
        elif isinstance(value_at(file, path), float) and _is_same_decimal(of_file, conversion.instance, path):
            result.documented["/".join(path)] = _KEEPS_DIGITS
    tolerated = _with_stored_values(file, document, {*doubts, *document.from_defaults, *result.documented})
    inputs = {each.path: each for each in _changed_inputs(tolerated, document.content, (), document)}
    places = Places(inputs)
    if conversion.wrong:
        for mismatch in conversion.wrong:
            result.wrong[mismatch.path] = [inputs[path] for path in places.overlapping(mismatch.path)]
        return result
    found, result.varying = _confirmed_differences(model, file, of_file, conversion)
    result.differing = {path for path, kind in found.items() if kind is Difference.VALUE}
    result.reordered = found.keys() - result.differing
    varying = Places(result.varying)
    result.uncompared = [each for path, each in inputs.items() if varying.at_or_above(path)]
    if result.differing:
        if (expected := _instance(model, tolerated)) is not MISSING:
            found, _ = _confirmed_differences(model, tolerated, expected, conversion)
        for path, causes in _with_causes((path for path, kind in found.items() if kind is Difference.VALUE), places):
            result.wrong[path] = [inputs[cause] for cause in causes]
    return result


def reordered_mappings(parsed: Mapping[str, object], document: Document) -> list[Path]:
    """Return the mappings of a file whose entries the model gets in another order. This needs no instance."""
    found = []
    tables: list[tuple[Path, object, object]] = [((), parsed, document.content)]
    for path, table, stored in tables:
        if isinstance(table, dict) and isinstance(stored, dict):
            folder = folder_of(path)
            if folder in document.mappings and folder not in document.models and _is_reordered(table, stored):
                found.append(path)
            tables += [((*path, name), item, stored.get(name)) for name, item in table.items()]
    return found


def _instance(model: Any, document: object) -> object:
    """Return what the library builds from a document, or MISSING if it refuses the document."""
    try:
        return convert(model, document)
    except Exception:  # The checks of a model may raise anything.
        return MISSING


def _has_flat_names(parsed: Mapping[str, object], document: Document) -> bool:
    """Return whether the file has a name such as `db/host` in a model, as an export does. The library would ignore that name."""
    for folder, model in document.models.items():
        table = value_at(parsed, path_of(folder))
        declared = {name for field in fields_of(model) for name in field.names}
        if isinstance(table, dict) and any("/" in name and name not in declared for name in table):
            return True
    return False


def _confirmed_differences(
    model: Any, parsed: object, of_file: object, conversion: Conversion
) -> tuple[dict[Path, Difference], set[Path]]:
    """Return how an instance differs from that of the keys, and the places that differ each time, such as the current time."""
    found = differences(of_file, conversion.instance, parsed)
    varying: set[Path] = set()
    for _ in range(_CONFIRMATIONS_COUNT):
        if Difference.VALUE not in found.values():
            break
        for instance, document in (of_file, parsed), (conversion.instance, conversion.document.content):
            if (again := _instance(model, document)) is not MISSING:
                varying.update(differences(instance, again, parsed))
        noise = Places(varying)
        found = {path: kind for path, kind in found.items() if not noise.at_or_above(path)}
    return found, varying


def _is_same_decimal(one: object, other: object, path: Path) -> bool:
    values = field_at(one, path), field_at(other, path)
    return isinstance(values[0], Decimal) and not differences(*values, None)


def _with_causes(paths: Iterable[Path], inputs: Places) -> Iterator[tuple[Path, list[Path]]]:
    """Return differing places with their changed inputs.

    A field that a validator computes has no input of its own. It gets the changed inputs of the innermost table that has any,
    and only the first such field of each table is returned.
    """
    blamed_tables = set()
    for path in paths:
        if own := inputs.overlapping(path):
            yield path, own
            continue
        table = next((path[:length] for length in reversed(range(len(path))) if inputs.below(path[:length])), ())
        if table not in blamed_tables:
            blamed_tables.add(table)
            yield path, inputs.below(table)


def _with_stored_values(parsed: object, document: Document, keys: Collection[str]) -> object:
    """Return a parsed file with the values that the model gets from the store for these keys."""
    folders = {key[: index + 1] for key in keys for index, character in enumerate(key) if character == "/"}

    def merged(table: object, stored: object, folder: str) -> object:
        if not isinstance(table, dict) or not isinstance(stored, dict):
            return table
        result = {}
        for name in {**table, **stored}:
            key, has_keys_below = folder + name, f"{folder}{name}/" in folders
            if name in stored and key in keys:
                result[name] = stored[name]
            elif name in stored and has_keys_below:
                result[name] = merged(table.get(name, {}), stored[name], f"{key}/")
            elif name in table and not has_keys_below:  # Otherwise, the store has this table as names with slashes.
                result[name] = table[name]
        return result

    return merged(parsed, document.content, "")


def _changed_inputs(parsed: object, stored: object, path: Path, document: Document) -> Iterator[ChangedInput]:
    if isinstance(parsed, dict) and isinstance(stored, dict):
        if folder_of(path) not in document.models and _is_reordered(parsed, stored):
            yield ChangedInput(path, "the entries of this table in another order from the store than from the file")
        for name in {**parsed, **stored}:
            yield from _changed_inputs(parsed.get(name, MISSING), stored.get(name, MISSING), (*path, name), document)
    elif isinstance(parsed, list) and isinstance(stored, list) and len(parsed) == len(stored):
        for index, items in enumerate(zip(parsed, stored, strict=True)):
            yield from _changed_inputs(*items, (*path, str(index)), document)
    elif type(parsed) is not type(stored):
        # A `Conversion` puts these types into a document only after the model has refused their text.
        from_store = (
            f"str (read as {_type_name(stored)})" if isinstance(stored, timedelta | time | datetime) else _type_name(stored)
        )
        yield ChangedInput(path, f"{_type_name(parsed)} from the file, but {from_store} from the store", stored)
    elif not is_same(parsed, stored):
        yield ChangedInput(path, f"another {_type_name(stored)} from the store than from the file", stored)


def _is_reordered(table: Mapping[str, object], stored: Mapping[str, object]) -> bool:
    return [name for name in table if name in stored] != [name for name in stored if name in table]


def _type_name(value: object) -> str:
    if value is MISSING:
        return "nothing"
    if isinstance(value, dict):
        return "dict"
    return "None" if value is None else type(value).__name__
