"""Reads JSON and TOML, and writes JSON. Nested tables become keys like `a/b/c`, and non-string values become JSON text.

Within a nested table, some names cannot be part of a key, such as "/shop/". Entries with such names are stored together as one
JSON object, in the key of that table.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator, Mapping
from datetime import date, time
from functools import cache, reduce
from itertools import islice
from operator import getitem
from typing import Any, Final

import msgspec

from hraft.cli.importing.key_files.entries import Entry, Incomplete
from hraft.cli.importing.key_files.other_stores import advice_for_listing, is_of_etcd, read_consul, read_etcd
from hraft.cli.printing import Warn, quoted
from hraft.kv.json_input import object_of
from hraft.operating_system.shell import RECODES_OUTPUT

_LISTED_COUNT: Final = 5


class Typed(bytes):
    """The bytes to store for a value from a file format with types (JSON, TOML or YAML), with the origin of the value."""

    #: The names that lead to the value in its file.
    path: tuple[str, ...] = ()
    #: The parsed top-level entry of the file that contains this value, which is the entry named `path[0]`.
    root: Any = None
    #: The location in the file, such as "line 3", or "" if it is unknown.
    place = ""

    @property
    def in_file(self) -> Any:
        """The value as the file's parser has returned it. Numbers are `msgspec.Raw`, so that they keep their digits."""
        return reduce(getitem, self.path[1:], self.root)


class String(Typed):
    """A value that is a string in its file, and not the text of a number, a list or null."""


class NonString(Typed):
    """The JSON text of a value that is a number, a boolean, a list, an object or null in its file."""


class Timestamp(str):
    """The text of an unquoted YAML date or timestamp. hraft stores that text, but PyYAML would return `value`."""

    value: date


def all_parts(value: object, opens_tables: bool = True) -> list[object]:
    """Return a value and everything that is nested in it."""
    parts = [value]
    for part in parts:
        if isinstance(part, list) or (opens_tables and isinstance(part, dict)):
            parts += part.values() if isinstance(part, dict) else part
    return parts


def json_document(text: str) -> Any:
    """Parse JSON. Raises ValueError."""
    raw = msgspec.Raw  # Keep numbers as they are written: 1.10 may be a version, and must not become 1.1.
    try:
        return json.loads(text, object_pairs_hook=object_of, parse_int=raw, parse_float=raw, parse_constant=raw)
    except json.JSONDecodeError as error:
        if error.msg == "Extra data" and (advice := advice_for_listing(json.loads(text[: error.pos]))):
            raise ValueError(advice) from error
        if text.lstrip().startswith("```"):
            raise ValueError("it is a code block of Markdown; remove the lines with ```") from error
        raise ValueError(f"it is not JSON, which has no comments and no comma after the last item: {error}") from error


def read_json(text: str, warn: Warn) -> Iterator[Entry]:
    """Read an object with keys and their values, or the output of Consul or etcd. Raises ValueError."""
    found = json_document(text)
    if isinstance(found, list):
        yield from read_consul(found, warn)
    elif not isinstance(found, dict):
        raise ValueError('write an object with the keys and their values, such as {"colour": "blue"}')
    elif is_of_etcd(found):
        yield from read_etcd(text, warn)
    else:
        if advice := advice_for_listing(found):
            warn(Incomplete(f"the names of its fields are taken for keys, but {advice}"))
        for key, value in found.items():
            is_binary = isinstance(value, dict) and value.keys() == {"base64"}
            yield from flattened((key,), _binary(key, value) if is_binary else value, warn)


def _binary(key: str, value: dict[str, Any]) -> bytes | dict[str, Any]:
    """Decode what `json_in_parts` writes for a value that is not text."""
    try:
        return b64decode(value["base64"], validate=True) if isinstance(value["base64"], str) else value
    except ValueError as error:
        raise ValueError(f"the value of {quoted(key)} is not base64") from error


def toml_document(text: str) -> Any:
    """Parse TOML. Raises ValueError."""
    import tomllib  # Loaded lazily, so that other commands start faster.

    try:
        return tomllib.loads(text, parse_float=lambda number: msgspec.Raw(number.replace("_", "").lstrip("+")))
    except tomllib.TOMLDecodeError as error:
        raise ValueError(f"it is not TOML: {error}") from error


def read_toml(text: str, warn: Warn) -> Iterator[Entry]:
    """Read the tables of a TOML file. Raises ValueError."""
    for key, value in toml_document(text).items():
        yield from flattened((key,), value, warn)


def flattened(path: tuple[str, ...], value: Any, warn: Warn, root: Any = None) -> Iterator[Entry]:
    """Flatten the value at `path` in a parsed document into entries with keys like `a/b/c`. Raises ValueError.

    `root` is the top-level value that contains `value`. Only the recursive calls pass it.
    """
    key = "/".join(path)
    root = value if root is None else root
    if isinstance(value, dict) and value:
        odd = {name: inner for name, inner in value.items() if not _fits_into_key(name, inner)}
        for name, inner in value.items():
            if name not in odd:
                yield from flattened((*path, name), inner, warn, root)
        if not odd:
            return
        value = odd
    if isinstance(value, date | time):
        value = value.isoformat()
    try:
        if isinstance(value, dict | list):
            value = finite(value, cache(lambda: warn(f"JSON has no inf and nan, so {quoted(key)} has them as strings")))
        if not isinstance(value, bytes):
            value = String(value.encode()) if isinstance(value, str) else NonString(json_of(value))
            value.path, value.root = path, root
        yield key.encode(), value, ""
    except UnicodeEncodeError as error:
        raise ValueError(f"the key {quoted(key)} or its value has half of a surrogate pair, which is not text") from error


def json_of(value: Any) -> bytes:
    """Return a part of a document as JSON."""
    return msgspec.json.encode(value, enc_hook=str)  # msgspec does not encode a subclass of str, such as `BooleanWord`.


def _fits_into_key(name: str, value: Any) -> bool:
    """Return whether the name of an entry can be part of a key: a reader of the keys must be able to tell where it ends."""
    return bool(name) and not name.endswith("/") and not ("/" in name and isinstance(value, dict))


def listed(values: Mapping[bytes, bytes]) -> str:
    """Format the first few keys for a message, with their line numbers if known, followed by the count of the other keys."""
    names = [
        f"{quoted(key)} ({value.place})" if isinstance(value, Typed) and value.place else quoted(key)
        for key, value in islice(values.items(), _LISTED_COUNT)
    ]
    return ", ".join(names) + (f" and {len(values) - len(names):,} more" if len(values) > len(names) else "")


def finite(value: Any, warn: Callable[[], None]) -> Any:
    """Return a copy of `value` with strings in place of inf and nan, which JSON lacks. Call `warn` for each replacement."""
    if isinstance(value, dict):
        return {name: finite(inner, warn) for name, inner in value.items()}
    if isinstance(value, list):
        return [finite(inner, warn) for inner in value]
    if isinstance(value, msgspec.Raw) and bytes(value).lstrip(b"-").isalpha():
        warn()
        return str(float(bytes(value)))
    return value


def json_in_parts(pairs: dict[str, bytes]) -> Iterator[str]:
    """Yield a JSON object in chunks, one for each key. A value that is not UTF-8 is written as `{"base64": "..."}`."""
    encode = json.JSONEncoder(ensure_ascii=RECODES_OUTPUT).encode
    separator = "{"
    for key, value in pairs.items():
        try:
            written = encode(value.decode())
        except UnicodeDecodeError:
            written = f'{{\n    "base64": "{b64encode(value).decode()}"\n  }}'
        yield f"{separator}\n  {encode(key)}: {written}"
        separator = ","
    yield "\n}\n" if pairs else "{}\n"
