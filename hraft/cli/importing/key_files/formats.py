"""Chooses the format of a file, and reads or writes its keys.

Files come from editors and spreadsheets, so they can have a byte order mark, UTF-16 and any line ends.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from importlib.util import find_spec
from pathlib import PurePath
from typing import Any, Final

from hraft.cli.importing.key_files.csv_files import read_csv, write_csv
from hraft.cli.importing.key_files.entries import Entry
from hraft.cli.importing.key_files.env import read_env, write_env
from hraft.cli.importing.key_files.nested import (
    NonString,
    json_document,
    json_in_parts,
    listed,
    read_json,
    read_toml,
    toml_document,
)
from hraft.cli.importing.key_files.other_stores import etcd_in_parts, is_of_etcd
from hraft.cli.printing import Warn, quoted
from hraft.extras import explain_missing
from hraft.kv.json_input import in_utf8


def _require_yaml() -> None:
    if find_spec("yaml") is None:
        raise ValueError(explain_missing("YAML", "yaml", "yaml"))


def _read_yaml(text: str, warn: Warn) -> Iterator[Entry]:
    _require_yaml()
    from hraft.cli.importing.key_files.yaml_documents import read_yaml

    return read_yaml(text, warn)


READERS: Final = {"json": read_json, "env": read_env, "csv": read_csv, "toml": read_toml, "yaml": _read_yaml}
_TEXT_WRITERS: Final = {"env": write_env, "csv": write_csv}
WRITTEN_FORMATS: Final = ("json", *_TEXT_WRITERS)
_PART_BYTES: Final = 64 * 1024
#: Suffixes of formats that are not read, and what to do instead.
_UNSUPPORTED: Final = {
    **dict.fromkeys(("xlsx", "xls", "ods"), "it is a spreadsheet; save it as CSV in UTF-8"),
    **{name: f".{name} files are not supported; convert it to JSON or TOML" for name in ("ini", "xml", "hcl", "properties")},
}


def read_keys(
    data: bytes,
    name: str,
    kind: str | None,
    warn: Warn,
    read_variables: Callable[[str, Warn], Iterable[Entry]] | None = None,
    warns_of_types: bool = False,
) -> dict[bytes, bytes]:
    """Parse the file contents `data`, and return its keys with their values. Raises ValueError.

    `kind` is the format. If it is None, the format is inferred from the file name `name`. `read_variables`, if given, is used
    instead of the standard .env reader. `warns_of_types` enables warnings about null and false values, which are stored as
    strings.
    """
    kind = kind or _format_of(name)
    found: dict[bytes, tuple[bytes, str]] = {}
    read: Callable[[str, Warn], Iterable[Entry]] = READERS[kind or "json"]
    if kind == "env" and read_variables is not None:
        read = read_variables
    try:
        for key, value, where in read(_checked_text(data, kind), warn):
            first_value, first_where = found.setdefault(key, (value, where))
            if first_value != value and where:
                raise ValueError(f"{where}: the key {quoted(key)} has another value in {first_where}")
            if first_value != value:
                raise ValueError(f"the key {quoted(key)} occurs twice, with different values")
    except RecursionError as error:
        raise ValueError("it is nested too deeply") from error
    values = {key: value for key, (value, _) in found.items()}
    if warns_of_types:
        _warn_of_types({key: value for key, value in values.items() if isinstance(value, NonString)}, warn)
    return values


def _warn_of_types(values: dict[bytes, NonString], warn: Warn) -> None:
    """Warn about values that change their meaning when they are stored as strings: null, and false in a nested mapping.

    The strings "null" and "false" are truthy in Python. Numbers and lists need no warning, because their text keeps its meaning.
    """
    for key, value in values.items():
        if value == b"null":
            place = f"{value.place}: " if value.place else ""
            warn(f'{place}{quoted(key)} has no value, and is stored as the text null; write "", leave it out, or pass --model')
    if falses := {key: value for key, value in values.items() if value == b"false" and len(value.path) > 1}:
        warn(
            f"false in a table is stored as text: {listed(falses)}; only a field without a type, such as a dict[str, Any], "
            "keeps that text, which counts as true; --model avoids this"
        )


def read_document(data: bytes, name: str, kind: str | None, warn: Warn) -> dict[str, Any] | None:
    """Parse a JSON, TOML or YAML file without splitting its tables into keys. Raises ValueError.

    Return None for a file that has only keys and values, such as CSV or an export of etcd. YAML's unquoted `on` and `off` are
    returned as `BooleanWord`, and get no warning.
    """
    kind = kind or _format_of(name)
    if kind in ("env", "csv"):
        return None
    text = _checked_text(data, kind)
    try:
        if kind == "yaml":
            _require_yaml()
            from hraft.cli.importing.key_files.yaml_documents import yaml_document

            return yaml_document(text, warn, marks_words=True)
        document = toml_document(text) if kind == "toml" else json_document(text)
    except RecursionError as error:
        raise ValueError("it is nested too deeply") from error
    return document if isinstance(document, dict) and not is_of_etcd(document) else None


def _checked_text(data: bytes, kind: str | None) -> str:
    try:
        text = in_utf8(data).decode()
    except ValueError as error:
        raise ValueError("it is not UTF-8 text; save it as UTF-8 (a spreadsheet as CSV in UTF-8)") from error
    if kind not in ("env", "toml") and not text.strip():
        raise ValueError("it is empty; check the command that has written it")
    if kind is None and not re.match(r"\s*(\{|\[\s*[{\]])", text):
        raise ValueError(f"its name does not show the format; pass --format with one of {', '.join(READERS)}")
    return text


def _format_of(name: str) -> str | None:
    """Return the format that a file name implies, or None if unknown. Raises ValueError for an unsupported format."""
    parts = PurePath(name.lower()).name.split(".")
    suffix = {"tsv": "csv", "yml": "yaml"}.get(parts[-1], parts[-1])
    if suffix in READERS:
        return suffix
    if suffix in _UNSUPPORTED:
        raise ValueError(_UNSUPPORTED[suffix])
    return "env" if "env" in parts else None  # For example, .env.local.


def file_in_parts(pairs: dict[bytes, bytes], kind: str, warn: Warn) -> Iterator[bytes]:
    """Return the contents of an export file in the format `kind`, as an iterator of chunks.

    JSON is generated lazily, and can represent any key. The other formats raise ValueError for a key or value that they cannot
    represent.
    """
    if kind != "json":
        return iter([_text_file(pairs, kind, warn)])
    try:
        parts = json_in_parts({key.decode(): value for key, value in pairs.items()})
    except UnicodeDecodeError as error:
        warn(f"the key {error.object!r:.80} is not text, so the file is in base64, like the output of `etcdctl get -w json`")
        parts = etcd_in_parts(pairs)
    return _joined(parts)


def _joined(texts: Iterable[str]) -> Iterator[bytes]:
    """Encode small strings and join them into larger chunks, to reduce the number of writes."""
    part = bytearray()
    for text in texts:
        part += text.encode()
        if len(part) >= _PART_BYTES:
            yield bytes(part)
            part.clear()
    yield bytes(part)


def _text_file(pairs: dict[bytes, bytes], kind: str, warn: Warn) -> bytes:
    """Return an .env or CSV file with the keys and their values. Raises ValueError."""
    try:
        named = {key.decode(): value for key, value in pairs.items()}
    except UnicodeDecodeError as error:
        raise ValueError(f"the key {error.object!r:.80} is not text; use --format json") from error
    if "" in named:
        # The key that equals --prefix has an empty name here. Consul creates such a key, with an empty value, for each folder.
        if named.pop(""):
            raise ValueError("the key that equals --prefix would have no name; pass a shorter prefix, or use --format json")
        warn("the key that equals --prefix is left out, because it has neither a name nor a value")
    return _TEXT_WRITERS[kind](named).encode()
