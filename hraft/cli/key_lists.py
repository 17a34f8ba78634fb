"""The subcommands import and export, and the files that they read and write: JSON, .env files and CSV.

Files come from editors and spreadsheets, so they can have a byte order mark, UTF-16 and any line ends. What cannot be understood
is an error with its place. Nothing is guessed, expanded or executed.
"""

from __future__ import annotations

import csv
import io
import json
import re
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator
from itertools import product
from pathlib import PurePath
from typing import IO, Any, Final, TypeAlias

import click

from hraft import limits
from hraft.cli.keys import bytes_of, read_input
from hraft.cli.session import Session, pass_session
from hraft.client.client import Client
from hraft.client.encoding import key_path
from hraft.client.results import TxnDone
from hraft.client.transactions import Compare, Put, Txn
from hraft.errors import HraftError
from hraft.kv.json_input import in_utf8, object_of

#: A key, its value, and its place in the file.
Entry: TypeAlias = tuple[str, bytes, str]

# --- JSON -------------------------------------------------------------------------------------------


def read_json(text: str) -> Iterator[Entry]:
    """Read an object with the keys and their values. Numbers stay as they are written. Raises ValueError."""
    found = json.loads(text, object_pairs_hook=object_of, parse_int=str, parse_float=str, parse_constant=str)
    if not isinstance(found, dict):
        raise ValueError('write an object with the keys and their values, such as {"colour": "blue"}')
    for key, value in found.items():
        where = f"the value of {key[:80]!r}"
        if isinstance(value, bool):
            yield key, b"true" if value else b"false", where
        elif isinstance(value, str):
            yield key, value.encode(), where
        elif isinstance(value, dict) and value.keys() == {"base64"}:
            try:
                yield key, b64decode(value["base64"], validate=True), where
            except (TypeError, ValueError) as error:
                raise ValueError(f"{where} is not base64") from error
        else:
            kind = "null" if value is None else "a list" if isinstance(value, list) else "an object"
            solution = 'an empty text is ""' if value is None else f"write a key for each value, such as {key[:80] + '/name'!r}"
            raise ValueError(f"{where} is {kind}, and not text; {solution}")


def write_json(pairs: dict[str, bytes]) -> str:
    """Return an object with one line for each key. Values that are not text are in base64."""

    def written(value: bytes) -> Any:
        try:
            return value.decode()
        except UnicodeDecodeError:
            return {"base64": b64encode(value).decode()}

    return json.dumps({key: written(value) for key, value in pairs.items()}, indent=2, ensure_ascii=False) + "\n"


# --- .env files -------------------------------------------------------------------------------------


def read_env(text: str) -> Iterator[Entry]:
    """Read lines like NAME=value, with the quotes and comments of .env files. Raises ValueError."""
    from dotenv.parser import parse_stream

    for binding in parse_stream(io.StringIO(text)):
        where = f"line {binding.original.line}"
        if binding.error or (binding.key is not None and binding.value is None):
            line = binding.original.string.strip().partition("\n")[0]
            raise ValueError(f"{where} is not like NAME=value: {line[:80]!r}")
        if binding.key is not None and binding.value is not None:
            yield binding.key, binding.value.encode(), where


def write_env(pairs: dict[str, bytes]) -> str:
    """Return lines like NAME=value. Values have quotes only if they need them, because `docker --env-file` keeps them."""
    lines = []
    for key, value in pairs.items():
        text = _text_of(key, value)
        if not re.fullmatch(r"[^\s=#'\"]+", key):
            raise ValueError(f"the key {key[:80]!r} cannot be a name in an .env file; use --format json")
        if not re.fullmatch(r"[\w./:@%+,-]*", text):
            text = "'" + text.replace("\\", "\\\\").replace("'", "\\'") + "'"
        lines.append(f"{key}={text}\n")
    return "".join(lines)


# --- CSV --------------------------------------------------------------------------------------------

#: Spreadsheets execute such text, unless there is an apostrophe before it. Negative numbers are harmless.
_FORMULA: Final = re.compile(r"(?!-[0-9.]+\Z)'*[=+\-@\t]")
_ESCAPED: Final = re.compile(r"\A'(?='*[=+\-@\t])")


def read_csv(text: str) -> Iterator[Entry]:
    """Read the columns `key` and `value` of a table, with any delimiter of spreadsheets. Raises ValueError.

    A title above the header is skipped. The header is required, because otherwise the first key could be taken for one.
    """
    csv.field_size_limit(limits.REQUEST_BODY_BYTES)
    for delimiter, has_spaces in product(",;\t", (False, True)):
        rows = csv.reader(io.StringIO(text, newline=""), delimiter=delimiter, skipinitialspace=has_spaces, strict=True)
        try:
            header = next((row for row in rows if sum(map(bool, row)) > 1), [])
        except csv.Error:
            continue
        # Some people type a space after each delimiter. It does not belong to the values if the header has it, too.
        names = [name.rstrip().lower() for name in header]
        if names.count("key") == names.count("value") == 1:
            yield from _rows(rows, names.index("key"), names.index("value"))
            return
    raise ValueError("the first line must name the columns: key,value")


def _rows(rows: Any, key_column: int, value_column: int) -> Iterator[Entry]:
    try:
        for row in rows:
            if any(map(str.strip, row)):
                if len(row) <= max(key_column, value_column) or not row[key_column].strip():
                    raise ValueError(f"line {rows.line_num} does not have a key and a value")
                key, value = (_ESCAPED.sub("", cell) for cell in (row[key_column].strip(), row[value_column]))
                yield key, value.encode(), f"line {rows.line_num}"
    except csv.Error as error:
        raise ValueError(f"line {rows.line_num}: {error}") from error


def write_csv(pairs: dict[str, bytes]) -> str:
    """Return a table for spreadsheets. Without the byte order mark, they misread all letters outside ASCII."""
    table = io.StringIO()
    writer = csv.writer(table)
    writer.writerow(("key", "value"))
    for key, value in pairs.items():
        if key != key.strip():
            raise ValueError(f"the key {key[:80]!r} has spaces around it, which tables lose; use --format json")
        try:
            writer.writerow("'" + cell if _FORMULA.match(cell) else cell for cell in (key, _text_of(key, value)))
        except csv.Error as error:  # Only with Python 3.10.
            raise ValueError(f"the key {key[:80]!r} or its value has a null character; use --format json") from error
    return "\ufeff" + table.getvalue()


def _text_of(key: str, value: bytes) -> str:
    """Return a value for a file in which editors may change the line ends. Raises ValueError."""
    text = value.decode("utf-8", "replace")
    if text.encode() != value or "\r" in text:
        raise ValueError(f"the value of {key[:80]!r} is not text, or has line ends of Windows; use --format json")
    return text


# --- commands ---------------------------------------------------------------------------------------

_READ: Final[dict[str, Callable[[str], Iterator[Entry]]]] = {"json": read_json, "env": read_env, "csv": read_csv}
_WRITE: Final[dict[str, Callable[[dict[str, bytes]], str]]] = {"json": write_json, "env": write_env, "csv": write_csv}
#: Keys in one transaction, which compares the value and the lease of each.
_KEYS_COUNT: Final = limits.TRANSACTION_OPERATIONS_COUNT // 2
#: Values in one transaction. Larger ones are sent alone, because JSON can need six bytes for one.
_VALUES_BYTES: Final = 128 * 1024


def read_keys(data: bytes, name: str, kind: str | None) -> dict[str, bytes]:
    """Return the keys of a file with their values. `kind` is its format, by default that of its name. Raises ValueError."""
    try:
        text = in_utf8(data).decode()
    except ValueError as error:
        raise ValueError("it is not text in UTF-8; save it as that, and a spreadsheet as CSV in UTF-8") from error
    kind = kind or _format_of(name, text)
    found: dict[str, tuple[bytes, str]] = {}
    for key, value, where in _READ[kind](text if kind == "json" else text.replace("\r\n", "\n")):
        if found.setdefault(key, (value, where))[0] != value:
            raise ValueError(f"{where}: the key {key[:80]!r} has another value in {found[key][1]}")
        if len(value) > limits.REQUEST_BODY_BYTES:
            raise ValueError(f"{where} has {len(value)} bytes; a value can have at most {limits.REQUEST_BODY_BYTES}")
    return {key: value for key, (value, _) in found.items()}


def _format_of(name: str, text: str) -> str:
    parts = PurePath(name.lower()).name.split(".")
    if "env" in parts:  # .env, .env.local, web.env
        return "env"
    if parts[-1] in ("csv", "tsv"):
        return "csv"
    if parts[-1] == "json" or text.lstrip().startswith("{"):
        return "json"
    raise ValueError("its name does not show the format; pass --format")


def _format_option(help_text: str, **options: Any) -> Callable[[Any], Any]:
    return click.option("--format", "kind", type=click.Choice(list(_READ)), help=help_text, **options)


@click.command("import")
@click.argument("file", type=click.File("rb"))
@click.option("--prefix", default="", help="Put this before each key of the file.")
@_format_option("Format of the file.  [default: from its name]")
@pass_session
def import_keys(session: Session, file: IO[bytes], prefix: str, kind: str | None) -> None:
    """Set the keys in FILE, or on stdin (-): JSON like {"colour": "blue"}, an .env file, or CSV with the columns key and value.

    Keys that have their value already are not written again. After an error, repeat the command.
    """
    name = str(getattr(file, "name", "stdin"))
    try:
        found = read_keys(read_input(file), name, kind)
        pairs = [(bytes_of(prefix) + key.encode(), value) for key, value in reversed(found.items())]
        for key, _ in pairs:
            key_path(key)  # Raises BadKey.
    except ValueError as error:
        raise click.UsageError(f"{name} cannot be imported: {error}") from error

    async def body(client: Client) -> int:
        changed_count = 0
        while pairs:
            batch = [pairs.pop()]
            while pairs and len(batch) < _KEYS_COUNT and sum(len(value) for _, value in (*batch, pairs[-1])) <= _VALUES_BYTES:
                batch.append(pairs.pop())
            changed_count += await _set(client, batch)
        return changed_count

    changed_count = session.run(body)
    if session.printing.is_json:
        session.printing.document({"changed": changed_count, "unchanged": len(found) - changed_count})
    else:
        session.printing.line(f"{changed_count} keys changed, {len(found) - changed_count} unchanged")


async def _set(client: Client, pairs: list[tuple[bytes, bytes]]) -> int:
    """Set keys atomically, except for those that have this value and do not expire. Return the number of changes."""
    if len(pairs[0][1]) > _VALUES_BYTES:
        [(key, value)] = pairs
        present = await client.get(key)
        if present is not None and (present.value, present.lease) == (value, None):
            return 0
        await client.put(key, value)
        return 1
    each = [Txn([Compare(key).value == value, Compare(key).lease == 0], (), [Put(key, value)]) for key, value in pairs]
    return sum(isinstance(done, TxnDone) and not done.succeeded for done in (await client.txn(then=each)).results)


@click.command("export")
@click.option("--prefix", default="", help="Write only the keys with this prefix, and without it.")
@_format_option("Format of the output.", default="json", show_default=True)
@pass_session
def export_keys(session: Session, prefix: str, kind: str) -> None:
    """Write keys with their values to stdout, for `hraft import`.

    Keys that expire are left out, such as locks. For a whole cluster, use `hraft backup`.
    """

    async def body(client: Client) -> dict[bytes, bytes]:
        first = bytes_of(prefix)
        return {pair.key[len(first) :]: pair.value async for pair in client.items(first) if pair.lease is None}

    found = session.run(body)
    try:
        text = _WRITE[kind]({key.decode(): value for key, value in found.items()})
    except UnicodeDecodeError as error:
        session.fail(HraftError(f"the key {error.object!r:.80} is not text; use `hraft backup`"))
    except ValueError as error:
        session.fail(HraftError(str(error)))
    session.printing.raw(text.encode())
