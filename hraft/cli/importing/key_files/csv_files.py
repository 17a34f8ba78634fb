"""Reads and writes CSV files with the columns `key` and `value`, in a form that survives editing in a spreadsheet."""

import csv
import io
import re
from collections.abc import Iterator
from itertools import product
from typing import Any, Final

from hraft import limits
from hraft.cli.importing.key_files.entries import Entry, text_of
from hraft.cli.printing import Warn, quoted

#: Matches text that spreadsheets would run as a formula unless it is escaped with a leading apostrophe. Text that already has
#: such apostrophes matches too, so that the escaping can be reversed.
_FORMULA: Final = re.compile(r"'*[=+\-@\t]")
#: Matches the integers that spreadsheets save unchanged, and that therefore need no escaping.
_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]{0,8}")
#: Matches letters that can occur in a number, date or time, such as an exponent "e", "T", "Z", "am", "pm", or a month name. Only
#: a month name can be at the start of the text.
_NUMBER_WORD: Final = re.compile(
    r"(?<=[\d .])([etz]|[ap]m?)|(jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)(uary|ruary|ch|il|e|y|ust|t|tember|ober|ember)?"
)


def _is_converted(text: str) -> bool:
    """Return whether a spreadsheet may interpret `text` as a number, a date or a boolean, and save it in another form."""
    lower = text.strip().lower()
    if lower in ("true", "false"):
        return True
    if _INTEGER.fullmatch(text) or not re.search(r"\d", lower):
        return False
    return all(_NUMBER_WORD.fullmatch(lower, *word.span()) for word in re.finditer(r"[^\W\d_]+", lower))


def _guarded(text: str) -> str:
    """Escape a cell so that spreadsheets keep it as text. An integer that matches `_INTEGER` needs no escaping.

    A formula gets a leading apostrophe. Other text that looks like a number, a date or a boolean gets a leading tab instead,
    because in files exported by hraft 0.2, an apostrophe before a number is part of the value.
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
    """Read the columns `key` and `value` of a table that is delimited by commas, semicolons or tabs. Raises ValueError.

    Title rows above the header are skipped. The header is required, because if it were optional, the first data row could be
    mistaken for a header.
    """
    csv.field_size_limit(limits.REQUEST_BODY_BYTES + 1)
    lines = io.StringIO(text.replace("\r\n", "\n"), newline="").readlines()
    for delimiter, has_spaces in product(",;\t", (False, True)):
        rows = csv.reader(lines, delimiter=delimiter, skipinitialspace=has_spaces, strict=True)
        try:
            header = next((row for row in rows if sum(map(bool, row)) > 1), [])
        except csv.Error:
            continue
        # Some people type a space after each delimiter. If the header has such spaces, it matches only with `has_spaces`, and the
        # spaces are then stripped from the values as well.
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
        # hraft 0.2 exported the key that equals --prefix as a first data row with an empty key cell.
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
    """Return the keys and values as CSV. It starts with a byte order mark, or spreadsheets would misread non-ASCII text."""
    lines = ["\ufeffkey,value\r\n"]
    for key, value in pairs.items():
        if key != key.strip() or "\r" in key or "\0" in key:
            raise ValueError(
                f"the key {quoted(key)} has spaces around it or characters that spreadsheets drop; use --format json"
            )
        cells = (_guarded(key), _guarded(text_of(key, value)))
        # Quote the cells here, without the csv module. That module quotes only for its own delimiter, but spreadsheets also split
        # at semicolons, tabs and spaces.
        lines.append(",".join(cell if re.fullmatch(r"[\w./-]*", cell) else _in_quotes(cell) for cell in cells) + "\r\n")
    return "".join(lines)
