"""Files for `hraft import` and `hraft export`, as people and spreadsheets save them."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from cli_doubles import run
from hypothesis import given
from hypothesis import strategies as st

from hraft.cli.key_lists import read_keys, write_csv, write_env, write_json
from hraft.client.results import KeyValue, PutResult, TxnDone, TxnResult
from hraft.client.transactions import Put, Txn

EXPECTED = {"a/colour": b"blue", "a/greeting": 'Hello, "Zoë"'.encode(), "a/port": b"8080", "a/ratio": b"1.50"}
FILES = {
    "json": '{"a/colour": "blue", "a/greeting": "Hello, \\"Zoë\\"", "a/port": 8080,\n "a/ratio": 1.50}\n',
    "env": "# settings\n\nexport a/colour=blue # a comment\na/greeting='Hello, \"Zoë\"'\na/port = 8080\na/ratio=1.50\n",
    "csv": 'key,value\na/colour,blue\na/greeting,"Hello, ""Zoë"""\n\na/port,8080\na/ratio,1.50\n',
}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
@pytest.mark.parametrize("kind", FILES)
def test_what_editors_do(kind: str, line_end: str, encoding: str) -> None:
    """The encoding, a byte order mark and the line ends change nothing."""
    pytest.importorskip("dotenv")
    assert EXPECTED == read_keys(FILES[kind].replace("\n", line_end).encode(encoding), f"x.{kind}", None)


@pytest.mark.parametrize(
    "text",
    [
        'Key;Value\na/colour;blue\na/greeting;"Hello, ""Zoë"""\na/port;8080\na/ratio;1.50',
        'value\tkey\nblue\ta/colour\n"Hello, ""Zoë"""\ta/greeting\n8080\ta/port\n1.50\ta/ratio\n',
        'Our list,,\n,,\n"key","value","by"\na/colour,blue,\na/greeting,"Hello, ""Zoë""",x\na/port,8080,\na/ratio,1.50,\n , ,',
        'key, value\na/colour, blue\na/greeting, "Hello, ""Zoë"""\na/port, 8080\na/ratio, 1.50\n',
    ],
)
def test_tables_of_spreadsheets(text: str) -> None:
    """Any delimiter, a title above the header, more columns, and spaces after the delimiter."""
    assert EXPECTED == read_keys(text.encode(), "x.csv", None)


def test_text_stays_text() -> None:
    """Nothing is executed or expanded, and what looks like another header is a key."""
    pytest.importorskip("dotenv")
    assert {"A": b"$(reboot) ${HOME} `id`"} == read_keys(b"A=$(reboot) ${HOME} `id`", ".env.local", None)
    assert {"key": b"value", "a": b"=1+1"} == read_keys(b"key,value\nkey,value\na,=1+1\n", "x.csv", None)


@pytest.mark.parametrize(
    ("kind", "text", "error"),
    [
        (
            "json",
            b'{"a": {"b": "1"}}',
            "the value of 'a' is an object, and not text; write a key for each value, such as 'a/name'",
        ),
        ("json", b'{"a": null}', "the value of 'a' is null"),
        ("json", b'{"a": {"base64": "?"}}', "the value of 'a' is not base64"),
        ("json", b'{"a": "1", "a": "2"}', "'a' occurs twice"),
        ("json", b'["a"]', "write an object"),
        ("json", b'{"a": "1"', "line 1 column 10"),
        ("env", b"A=1\nB 2\n", "line 2 is not like NAME=value: 'B 2'"),
        ("env", b"A=1\n[section]\n", r"line 2 is not like NAME=value: '\[section\]'"),
        ("env", b"A=1\nB=1\nA=2\n", "line 3: the key 'A' has another value in line 1"),
        ("csv", b"a,1\nb,2\n", "the first line must name the columns: key,value"),
        ("csv", b"key,value\na,1\nTotal: 1\n", "line 3 does not have a key and a value"),
        ("csv", b'key,value\na,"1', "line 2: unexpected end of data"),
        ("csv", "key,value\na,Zoë".encode("latin-1"), "it is not text in UTF-8"),
        (None, b"a: 1", "its name does not show the format; pass --format"),
    ],
)
def test_what_cannot_be_understood(kind: str | None, text: bytes, error: str) -> None:
    """The message names the place and the solution."""
    pytest.importorskip("dotenv")
    with pytest.raises(ValueError, match=error):
        read_keys(text, "file", kind)


TEXTS = st.text(st.characters(exclude_categories=("Cs",)), max_size=5) | st.sampled_from(
    ["'=1", "=1", "-1", "-a", " a ", "\\'", "a\n", "#"]
)


@given(st.dictionaries(TEXTS.filter(bool), TEXTS.map(str.encode) | st.binary(max_size=3), max_size=4))
def test_what_is_exported_can_be_imported(pairs: dict[str, bytes]) -> None:
    """It comes back unchanged, or the export says which key needs another format. JSON can have all of them."""
    pytest.importorskip("dotenv")
    assert pairs == read_keys(write_json(pairs).encode(), "x.json", None)
    for kind, write in (("env", write_env), ("csv", write_csv)):
        try:
            text = write(pairs)
        except ValueError as error:
            assert "use --format json" in str(error)
        else:
            assert pairs == read_keys(text.encode(), "x", kind), text


def test_spreadsheets_do_not_execute_exported_formulas() -> None:
    """A spreadsheet shows them, and does not execute them."""
    assert "\ufeffkey,value\r\na,'=1+1\r\nb,-1.5\r\nc,'+49\r\n" == write_csv({"a": b"=1+1", "b": b"-1.5", "c": b"+49"})


class StoreDouble:
    """A client that sets keys unless they have this value already."""

    def __init__(self, **pairs: bytes) -> None:
        self.pairs = {key.encode(): KeyValue(key.encode(), value, 1, 1, 1) for key, value in pairs.items()}
        self.batches: list[int] = []

    async def txn(self, then: list[Txn]) -> TxnResult:
        self.batches.append(len(then))
        results = []
        for each in then:
            [put] = each.otherwise
            assert isinstance(put, Put)
            results.append(TxnDone(await self._set(put.key, put.value), ()))
        return TxnResult(True, 1, tuple(results))

    async def _set(self, key: Any, value: Any) -> bool:
        present = self.pairs.get(key)
        self.pairs[key] = KeyValue(key, value, 1, 1, 1)
        return present is not None and present.value == value

    async def get(self, key: bytes) -> KeyValue | None:
        return self.pairs.get(key)

    async def put(self, key: bytes, value: bytes) -> PutResult:
        await self._set(key, value)
        return PutResult(key, 1, 1, 1)

    async def items(self, prefix: bytes) -> Any:
        for key, pair in sorted(self.pairs.items()):
            if key.startswith(prefix):
                yield pair


def test_import_batches_writes_and_skips_unchanged_keys(tmp_path: Path) -> None:
    """Many keys take few transactions. Keys that have their value already are not written, so that no watcher wakes up."""
    client = StoreDouble(kept=b"1")
    large = "x" * 200_000
    path = tmp_path / "keys.json"
    path.write_text(json.dumps({"p/large": large, "p/0": "1", **{f"p/{number}": "2" for number in range(1, 100)}}))
    assert "101 keys changed, 0 unchanged\n" == run(client, "import", str(path))[1]
    assert [64, 36] == sorted(client.batches, reverse=True)
    assert {"changed": 0, "unchanged": 101} == json.loads(run(client, "import", str(path), is_json=True)[1])
    assert "1 keys changed, 0 unchanged\n" == run(client, "import", "-", "--prefix", "new/", stdin=b'{"a": "1"}')[1]
    assert b"1" == client.pairs[b"new/a"].value


def test_an_import_that_is_refused(tmp_path: Path) -> None:
    """Nothing is written if one of the keys is impossible."""
    for text in (b'{"a": "1", "": "2"}', b'{"a": "1", "%b": "2"}' % (b"x" * 2000), b"{"):
        client = StoreDouble()
        result, _ = run(client, "import", "-", stdin=text)
        assert (2, {}) == (result.exit_code, client.pairs)
        assert "cannot be imported: " in result.stderr


def test_export_omits_expiring_keys() -> None:
    """Keys that expire are left out: an imported lock would never be released."""
    client = StoreDouble(**{"a/1": b"x", "a/2": b"\xff", "b": b"y"})
    client.pairs[b"a/lock"] = KeyValue(b"a/lock", b"", 1, 1, 1, 7)
    assert {"a/1": "x", "a/2": {"base64": "/w=="}, "b": "y"} == json.loads(run(client, "export")[1])
    assert {"1": "x", "2": {"base64": "/w=="}} == json.loads(run(client, "export", "--prefix", "a/")[1])
    result, _ = run(client, "export", "--format", "env")
    assert "the value of 'a/2' is not text" in result.stderr
    client.pairs[b"\xff"] = KeyValue(b"\xff", b"", 1, 1, 1)
    assert "use `hraft backup`" in run(client, "export")[0].stderr
