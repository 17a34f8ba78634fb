"""The slow tests that belong to tests/cli/store/test_key_files.py."""

from __future__ import annotations

from pathlib import Path

import pytest
from dotenv import dotenv_values
from hypothesis import given
from hypothesis import strategies as st

from tests.cli.store.key_files_cases import read, sourced, write
from tests.support.requirements import needs_posix


@pytest.mark.parametrize("reader", ["bash", "dash", "python-dotenv"])
@needs_posix
def test_exported_variables_in_other_programs(reader, tmp_path: Path) -> None:
    """Each combination of three special characters arrives unchanged or is refused, and nothing is executed."""
    parts = [*"'\"\\$`{}\n #~=:!*a", ""]
    values = ["it's", "#!/bin/sh\n>ran\n", "C:\\temp", "\\\\host\\a", "^\\d+$", '{"a":"\\n"}', "$(>x)", "`>x`", "\x01ā\u2028"]
    for value in sorted({a + b + c for a in parts for b in parts for c in parts} | {"${HOME}", "'$(>x)"}):
        try:
            write({"A": value.encode()}, "env")
            values.append(value)
        except ValueError as error:
            assert "the value of 'A' has" in str(error) and {"$", "`", "\\"} & set(value)
    pairs = {f"V{number}": value.encode() for number, value in enumerate(values)}
    path = tmp_path / "x.env"
    path.write_bytes(write(pairs, "env"))
    if reader == "python-dotenv":
        assert pairs == {name: value.encode() for name, value in dotenv_values(path).items()}
    else:
        assert pairs == sourced(reader, path, list(pairs))


TEXTS = st.text(st.characters(exclude_categories=("Cs",)), max_size=5) | st.text("'\"\\\t\n =-$,;#01.ae", max_size=5)


@given(st.dictionaries(TEXTS.filter(bool) | st.just("A"), TEXTS.map(str.encode) | st.binary(max_size=3), max_size=3))
def test_what_is_exported_can_be_imported(pairs: dict[str, bytes]) -> None:
    """It comes back unchanged, or the export says which key needs another format. JSON can have all of them."""
    for kind in ("json", "env", "csv"):
        try:
            data = write(pairs, kind)
        except ValueError as error:
            assert kind != "json" and "use --format json" in str(error)
        else:
            assert pairs == read(data, "x", kind), data
