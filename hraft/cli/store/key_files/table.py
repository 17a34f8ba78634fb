"""CSV with the columns `key` and `value`, as spreadsheets open and save it."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterator
from itertools import product
from typing import Any, Final

from hraft import limits
from hraft.cli.store.key_files.entries import Entry, Warn, quoted, text_of

#: Spreadsheets execute such text, unless there is an apostrophe before it.
_FORMULA: Final = re.compile(r"'*[=+\-@\t]")
#: Numbers that spreadsheets save as they were written.
_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]{0,8}")
#: The words of numbers, dates and times. Only a month can be at the beginning.
_NUMBER_WORD: Final = re.compile(
    r"(?<=[\d .])([etz]|[ap]m?)|(jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)(uary|ruary|ch|il|e|y|ust|t|tember|ober|ember)?"
)


def _is_converted(text: str) -> bool:
    """Return whether a spreadsheet may take text for a number, a date or a truth value, and save it in another form."""
    lower = text.strip().lower()
    if lower in ("true", "false"):
        return True
    if _INTEGER.fullmatch(text) or not re.search(r"\d", lower):
        return False
    return all(_NUMBER_WORD.fullmatch(lower, *word.span()) for word in re.finditer(r"[^\W\d_]+", lower))


def _guarded(text: str) -> str:
    """Return a cell that spreadsheets keep as text.

    Numbers get a tab, because an apostrophe before a number is a part of the value in the files of hraft 0.2.
    """
    if _FORMULA.match(text) and not _INTEGER.fullmatch(text):
        return f"'{text}"
    return f"\t{text}" if _is_converted(text) else text


def _unguarded(cell: str) -> str:
    is_guarded = _FORMULA.match(cell, 1) if cell.startswith("'") else cell.startswith("\t") and _is_converted(cell[1:])
    return cell[1:] if is_guarded else cell


def _in_quotes(cell: str) -> str:
    return '"' + cell.replace('"', '""') + '"'


def read_csv(text: str, warn: Warn) -> Iterator[Entry]:
    """Read the columns `key` and `value` of a table, with any delimiter of spreadsheets. Raises ValueError.

    A title above the header is skipped. The header is required, because otherwise the first key could be taken for one.
    """
    csv.field_size_limit(limits.REQUEST_BODY_BYTES + 1)
    lines = io.StringIO(text.replace("\r\n", "\n"), newline="").readlines()
    for delimiter, has_spaces in product(",;\t", (False, True)):
        rows = csv.reader(lines, delimiter=delimiter, skipinitialspace=has_spaces, strict=True)
        try:
            header = next((row for row in rows if sum(map(bool, row)) > 1), [])
        except csv.Error:
            continue
        # Some people type a space after each delimiter. It does not belong to the values if the header has it, too.
        names = [name.rstrip().lower() for name in header]
        if names.count("key") == names.count("value") == 1:
            try:
                yield from _entries(rows, names, lines, warn)
            except csv.Error as error:
                raise ValueError(f"line {rows.line_num}: {error}") from error
            return
    raise ValueError("the first line must name the columns: key,value")


def _entries(rows: Any, names: list[str], lines: list[str], warn: Warn) -> Iterator[Entry]:
    key_column, value_column = names.index("key"), names.index("value")
    columns_count = max(number for number, name in enumerate(names, 1) if name)
    end = rows.line_num
    for row in rows:
        start, end = end, rows.line_num
        where = f"line {start + 1}"
        # hraft 0.2 has exported the key that equals --prefix like this.
        is_folder = start == 1 and lines[0] == "key,value\n" and len(row) == 2 and not row[0]
        if not any(map(str.strip, row)):
            if is_folder:
                warn(f"{where} is left out, because it has neither a key nor a value")
            continue
        if any(map(str.strip, row[columns_count:])):
            raise ValueError(
                f"{where} has more cells than the header; put a value with {rows.dialect.delimiter!r} in double quotes, "
                "without a space before them"
            )
        if len(row) <= max(key_column, value_column) or not (row[key_column].strip() or is_folder):
            raise ValueError(f"{where} does not have a key and a value")
        key, value = row[key_column], row[value_column]
        for cell in (key, value):
            if re.match(r'[ \t]+"', cell) and _in_quotes(cell) not in "".join(lines[start:end]):
                raise ValueError(f"{where} has a space before a double quote; remove it")
        yield _unguarded(key.strip()).encode(), _unguarded(value).encode(), where


def write_csv(pairs: dict[str, bytes]) -> str:
    """Return a table for spreadsheets. Without the byte order mark, they misread all letters outside ASCII."""
    lines = ["\ufeffkey,value\r\n"]
    for key, value in pairs.items():
        if key != key.strip() or "\r" in key or "\0" in key:
            raise ValueError(f"the key {quoted(key)} has spaces around it or characters that tables lose; use --format json")
        cells = (_guarded(key), _guarded(text_of(key, value)))
        # The csv module only quotes for its own delimiter, but spreadsheets also split at semicolons, tabs and spaces.
        lines.append(",".join(cell if re.fullmatch(r"[\w./-]*", cell) else _in_quotes(cell) for cell in cells) + "\r\n")
    return "".join(lines)
