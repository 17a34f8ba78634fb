"""Files for `hraft import` and `hraft export`, as people and spreadsheets save them."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest
from dotenv import dotenv_values
from hypothesis import given
from hypothesis import strategies as st

from hraft.cli.importing.key_files.formats import file_in_parts, read_keys
from tests.releases import FOLDER, RELEASES
from tests.support.requirements import needs_posix, require


def read(data, name, kind=None, warnings=None):
    """Return the keys of a file as text. Unless there is a list for them, warnings are failures."""
    found = read_keys(data, name, kind, pytest.fail if warnings is None else warnings.append)
    return {key.decode(): value for key, value in found.items()}


def write(pairs, kind):
    return b"".join(file_in_parts({key.encode(): value for key, value in pairs.items()}, kind, pytest.fail))


def sourced(shell, path, names):
    """Return the variables that a shell gets from a file."""
    require(shell, shutil.which(shell), f"on Debian: apt-get install {shell}")
    script = f'. ./{path.name}; printf "%s\\0" ' + " ".join(f'"${name}"' for name in names)
    done = subprocess.run([shell, "-ec", script], cwd=path.parent, env={"PATH": os.environ["PATH"]}, capture_output=True)
    assert (0, b"", [path]) == (done.returncode, done.stderr, list(path.parent.iterdir()))
    return dict(zip(names, done.stdout.split(b"\0")[:-1], strict=True))


EXPECTED = {"a/colour": b"blue", "a/greeting": 'Hello, "Zoë"'.encode(), "a/port": b"8080", "a/ratio": b"1.50"}

FILES = {
    "json": '{"a/colour": "blue", "a/greeting": "Hello, \\"Zoë\\"", "a/port": 8080,\n "a/ratio": 1.50}\n',
    "env": "# settings\n\nexport a/colour=blue # a comment\na/greeting='Hello, \"Zoë\"'\na/port = 8080\na/ratio=1.50\n",
    "csv": 'key,value\na/colour,blue\na/greeting,"Hello, ""Zoë"""\n\na/port,8080\na/ratio,1.50\n',
    "toml": '[a]\ncolour = "blue"\ngreeting = \'Hello, "Zoë"\'\nport = 8080\nratio = 1.50\n',
}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
@pytest.mark.parametrize("kind", FILES)
def test_what_editors_do(kind: str, line_end: str, encoding: str) -> None:
    """The encoding, a byte order mark and the line ends change nothing."""
    assert EXPECTED == read(FILES[kind].replace("\n", line_end).encode(encoding), f"x.{kind}")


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
    assert EXPECTED == read(text.encode(), "x.csv")


def test_text_stays_text() -> None:
    """Nothing is executed or expanded, and what looks like another header is a key."""
    assert {"A": b"$(reboot) ${HOME} `id`"} == read(b"A='$(reboot) ${HOME} `id`'", ".env.local")
    assert {"key": b"value", "a": b"=1+1"} == read(b"key,value\nkey,value\na,=1+1\n", "x.csv")


@pytest.mark.parametrize(
    ("kind", "text", "error"),
    [
        ("json", b'{"a": {"b": "1"}, "a/b": "2"}', "the key 'a/b' occurs twice"),
        ("json", b'{"a": "\\ud800"}', "the key 'a' or its value has half of a surrogate pair"),
        pytest.param("json", b'{"a":' * 200_000, "nested too deeply", id="nested"),
        # The version of libyaml decides which of the two faults is found first.
        pytest.param("yaml", b"a: " + b"[" * 1000 + b"@", "line 1: .*(nest|begins with @)", id="nested before a mistake"),
        ("json", b'[{"key": "a", "value": "blue"}]', "not that of `consul kv export`.*flags"),
        ("json", b'{"header": {"cluster_id": 1, "revision": 2}, "count": 1}', "--count-only"),
        ("toml", b"a = 1\nb = blue", "it is not TOML: .*line 2, column 5"),
        ("json", b'{"a": 1,}', "it is not JSON, which has no comments and no comma after the last item"),
        (None, b"", "it is empty"),
        ("env", b"A=1\n\n\n\nwrong line", "line 5 is not like"),
        ("env", b"A=${HOME}/x", r"line 1: no earlier line sets \${HOME}"),
        ("env", b"H=db\nA=$H/x", r"line 2: programs differ in how they read \$H; write \${H}"),
        ("env", b'H=db\nA="\\${H}"', "line 2: programs differ"),
        ("env", b"H=db\nA=${H:?}", "line 2: programs differ"),
        pytest.param("env", b"A=%b\nB=%b" % (b"x" * 2000, b"${A}" * 2000), "line 2: with its variables", id="large"),
        ("csv", b"key,value\nhosts,db1,db2,db3", "line 2 has more cells than the header"),
        ("csv", b"key,value,,\nhosts,db1,db2,db3", "line 2 has more cells than the header"),
        ("csv", b'key,value\ngreeting, "Hello, world"', "line 2 has more cells than the header"),
        ("csv", b'key,value\ngreeting, "Hello"', "line 2 has a space before a double quote"),
        ("csv", b"key,value\na,1\n,2", "line 3 does not have a key and a value"),
        ("json", b'{"a": {"base64": "?"}}', "the value of 'a' is not base64"),
        ("json", b'{"a": "1", "a": "2"}', "'a' occurs twice"),
        ("json", b'["a"]', "write an object"),
        ("json", b'{"a": "1"', "line 1 column 10"),
        ("env", b'A="secret', "NAME=value: 'A'; check its = and its quotes$"),
        ("env", b"A=1\nB 2\n", "line 2 is not like NAME=value: 'B 2'"),
        ("env", b"A=1\n[section]\n", r"line 2 is not like NAME=value: '\[section\]'"),
        ("env", b"A=1\nB=1\nA=2\n", "line 3: the key 'A' has another value in line 1"),
        ("csv", b"a,1\nb,2\n", "the first line must name the columns: key,value"),
        ("csv", b"key,value\na,1\nTotal: 1\n", "line 3 does not have a key and a value"),
        ("csv", b'key,value\na,"1', "line 2: unexpected end of data"),
        ("csv", "key,value\na,Zoë".encode("latin-1"), "it is not UTF-8 text"),
        ("env", "A=Zoë".encode("latin-1"), "it is not UTF-8 text; save it as UTF-8"),
        ("json", b"```json\n{}\n```", "Markdown"),
        (None, b"a: 1", "its name does not show the format; pass --format"),
    ],
)
def test_what_cannot_be_understood(kind: str | None, text: bytes, error: str) -> None:
    """The message names the place and the solution."""
    with pytest.raises(ValueError, match=error):
        read(text, "file", kind)


def test_the_last_suffix_is_the_format() -> None:
    """Other parts of the name often describe an environment. A format that cannot be read is named."""
    assert {"url": b"http://a/?x=1"} == read(b'{"url":"http://a/?x=1"}', "env.json")
    assert {"a": b"1"} == read(b"key,value\na,1", "prod.env.csv") == read(b"a=1", ".env.production")
    with pytest.raises(ValueError, match="ini files are not supported"):
        read(b"a: b=1", "env.ini")


def test_nesting_becomes_slashes() -> None:
    """What is not a string becomes JSON text, and numbers keep their digits."""
    expected = {"a/b/on": b"true", "a/list": '[1.10,"é",{"x":false}]'.encode(), "a/size": b"20", "day": b"2024-01-02", "e": b"{}"}
    text = '{"a": {"b": {"on": true}, "list": [1.10, "é", {"x": false}], "size": 20}, "day": "2024-01-02", "e": {}}'
    assert expected == read(text.encode(), "x.json")
    text = 'day = 2024-01-02\n[a]\nb.on = true\nlist = [+1.1_0, "é", {x = false}]\nsize = 0x14\n[e]\n'
    assert expected == read(text.encode(), "x.toml")
    assert {"a": b"null", "b/base64": b"true"} == read(b'{"a": null, "b": {"base64": true}}', "x.json")


def test_an_empty_export_of_consul_points_to_its_token() -> None:
    warnings = []
    assert {} == read(b"[]\n", "<stdin>", warnings=warnings)
    assert ["CONSUL_HTTP_TOKEN" in warning for warning in warnings] == [True]


def test_exports_of_consul_and_etcd() -> None:
    """They are recognized without a file name, and what hraft cannot keep is reported."""
    warnings = []
    consul = b'[\n\t{"key": "web/", "flags": 0, "value": ""},\n\t{"key": "web/a", "flags": 42, "value": "/w=="}\n]'
    assert {"web/": b"", "web/a": b"\xff"} == read(consul, "<stdin>", warnings=warnings)
    etcd = (
        b'{"header":{"cluster_id":14841639068965178418,"member_id":1,"revision":4,"raft_term":2},"kvs":['
        b'{"key":"YQ==","create_revision":2,"mod_revision":2,"version":1,"value":"/w=="},{"key":"Yg==","version":1},'
        b'{"key":"Yw==","value":"MQ==","lease":7587848875864394502}],"more":true,"count":4}'
    )
    assert {"a": b"\xff", "b": b""} == read(etcd, "<stdin>", warnings=warnings)
    for part, warning in zip(("flags of 1 key", "only 3 of 4 keys", "left out, such as 'c'"), warnings, strict=True):
        assert part in warning


def test_the_default_of_an_empty_variable_gets_a_warning() -> None:
    warnings = []
    assert b"x" == read(b"A=\nB=${A:-x}\nC=${N:-y}${B:-z}${A:-}", ".env", warnings=warnings)["B"]
    [warning] = warnings
    assert warning.startswith("line 2: A is empty")


def test_keys_of_etcd_with_only_empty_values_are_read_with_a_warning() -> None:
    warnings = []
    data = b'{"header": {"cluster_id": 1, "revision": 2}, "kvs": [{"key": "YQ=="}], "count": 1}'
    assert {"a": b""} == read(data, "stdin", warnings=warnings)
    assert "--keys-only" in warnings[0]


@pytest.mark.parametrize("shell", ["bash", "dash"])
@needs_posix
def test_variables_of_earlier_lines(shell, tmp_path: Path) -> None:
    """They are replaced as a shell does it."""
    path = tmp_path / "x.env"
    path.write_text('H=db\nE=\nA=pg://${H}/x\nexport B="${A} \\"${E:-1}\\" ${N:-2}${H:-3}"\nC=\'${H}\' # "$H\\n"\n')
    found = read(path.read_bytes(), path.name, warnings=[])
    assert b'pg://db/x "1" 2db' == found["B"]
    assert sourced(shell, path, "HEABC") == found


def test_what_shells_read_differently_is_reported() -> None:
    """The value is that of python-dotenv, and the warning does not contain it."""
    warnings = []
    found = read(b'P="C:\\temp\\new"\n\nQ=se$cret\nR=$(id)', ".env", warnings=warnings)
    assert {"P": b"C:\temp\new", "Q": b"se$cret", "R": b"$(id)"} == found
    assert ["line 1", "line 3", "line 4"] == [warning.partition(":")[0] for warning in warnings]
    assert ("has \\n and \\t" in warnings[0], "cret" in warnings[1]) == (True, False)


def test_values_have_quotes_only_if_they_need_them() -> None:
    """`docker --env-file` keeps quotes."""
    assert b"A=pg://db/app?ssl=require\nB=YWJjZA==\n" == write({"A": b"pg://db/app?ssl=require", "B": b"YWJjZA=="}, "env")


@pytest.mark.parametrize("key", ["$(>x)", "db/host", "a-b", "1a", "é", "A\n", "RANDOM", "OPTIND", "PS4", "BASH_ENV", "UID"])
def test_keys_that_are_not_plain_variables(key) -> None:
    """A shell would execute them or their values."""
    with pytest.raises(ValueError, match=r"the key .* use --format json"):
        write({key: b"a[$(>x)]"}, "env")


def test_cells_that_spreadsheets_keep() -> None:
    """They execute formulas, convert numbers and dates, and split at semicolons."""
    converted = ["01234", "1.10", "true", "80,443", "1" * 20, "1e5", "50%", "$5", "2024-01-02", "1/2", "9:30 PM", "Mar 1", " 1"]
    cells = {
        **{value: f'"\t{value}"' for value in converted},
        **{value: f'"\'{value}"' for value in ("=1+1", "+49", "-1.50", "@a", "'=1")},
        **{value: f'"{value}"' for value in ("a;=1+1", "a =1", "it's")},
        **{value: value for value in ("8080", "-5", "0", "db1", "v1.10", "")},
    }
    for value, cell in cells.items():
        assert f"\ufeffkey,value\r\na,{cell}\r\n".encode() == write({"a": value.encode()}, "csv")
        assert {"a": value.encode()} == read(write({"a": value.encode()}, "csv"), "x.csv")


def test_the_key_of_a_folder() -> None:
    """It equals the prefix, so its name is empty. Only JSON has such names, but hraft 0.2 has written them to tables."""
    warnings = []
    assert [b"a=1\n"] == list(file_in_parts({b"": b"", b"a": b"1"}, "env", warnings.append))
    assert {"a": b"1"} == read(b"key,value\r\n,\r\na,1\r\n", "x.csv", warnings=warnings)
    assert 2 == len(warnings)
    assert {"": b"x"} == read(b"key,value\r\n,x\r\n", "x.csv") == read(write({"": b"x"}, "json"), "x.json")
    with pytest.raises(ValueError, match="the key that equals --prefix"):
        write({"": b"x"}, "csv")


@pytest.mark.parametrize("kind", ["json", "env", "csv"])
@pytest.mark.parametrize("release", [name for name in RELEASES if name != "0.1.0"])
def test_files_that_a_release_has_exported(release, kind) -> None:
    """The three files are the output of `hraft export` of that release for the same keys."""
    expected = {key: value.encode() for key, value in json.loads((FOLDER / release / "export.json").read_bytes()).items()}
    assert expected == read((FOLDER / release / f"export.{kind}").read_bytes(), f"export.{kind}", warnings=[])


def test_names_that_do_not_fit_into_a_key_are_in_the_json_of_their_table():
    text = b'[pages]\n"/shop/" = "shop"\n"/about" = "about"\n[limits."/login"]\nminute = 5\n[limits.all]\nminute = 9\n'
    expected = {"pages//about": b"about", "pages": b'{"/shop/":"shop"}', "limits/all/minute": b"9"}
    assert {**expected, "limits": b'{"/login":{"minute":5}}'} == read(text, "a.toml")


def test_a_list_with_inf_is_json():
    warnings = []
    assert {"buckets": b'[0.1,"inf","-inf"]'} == read(b"buckets = [0.1, +inf, -inf]", "a.toml", warnings=warnings)
    assert ["JSON has no inf and nan, so 'buckets' has them as strings"] == warnings


@pytest.mark.slow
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


@pytest.mark.slow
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


@pytest.mark.parametrize("text", ["password=sEkr3t", 'password="sEkr3t\\q"', 'password="a"\npassword="sEkr3t"'])
def test_a_syntax_error_in_toml_names_the_line_without_its_value(text):
    with pytest.raises(ValueError, match=r"line \d") as caught:
        read_keys(f"{text}\n".encode(), "a.toml", None, print)
    assert "sEkr3t" not in str(caught.value)
