"""`hraft import --model` stores a table without types as JSON in one key."""

import cProfile
import json
import re
import shlex
import sys
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import pytest
from pydantic import BaseModel, ConfigDict, field_validator, model_validator

from hraft import limits
from hraft.cli.importing.json_tables import replaced_keys_of, with_tables_at
from hraft.cli.importing.key_files.nested import String
from hraft.client.mirrors.settings import SettingsReader
from tests.cli.cli_doubles import run
from tests.cli.store.import_doubles import Node

WITH_MODEL = "--prefix", "p/", "--model", "program:Settings"
FILE = {"options": {"debug": False, "tls": {"verify": None}}}
TABLE = '{"debug":false,"tls":{"verify":null}}'


@dataclass
class Db:
    host: str = ""
    anything: Any = None
    options: dict = field(default_factory=dict)


@dataclass
class Settings:
    options: dict[str, Any] = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    databases: dict[str, Db] = field(default_factory=dict)
    anything: Any = None


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setitem(sys.modules, "program", SimpleNamespace(Settings=Settings))
    monkeypatch.setattr(sys, "path", list(sys.path))
    return Node("writer")


def test_the_keys_of_an_earlier_import_are_replaced_at_one_revision(node):
    assert "'options/tls/verify' has no value" in node.imports(FILE, "--prefix", "p/")[0].stderr
    node.set({"p/options/own": "stays"})
    revision = node.revision
    assert "1 key would change, 0 unchanged, 2 would be deleted" in node.imports(FILE, *WITH_MODEL, "--dry-run")[1]
    result, out = node.imports(FILE, *WITH_MODEL)
    assert ("1 key changed, 0 unchanged, 2 deleted\n", revision + 1) == (out, node.revision)
    assert "warning" not in result.stderr
    assert {"p/options": TABLE, "p/options/own": "stays"} == node.values("p/")
    assert "0 keys changed, 1 unchanged\n" == node.imports(FILE, *WITH_MODEL)[1]


def test_a_table_replaces_the_key_of_its_inner_table():
    """If an earlier import has stored the inner table, that key would override the JSON of the outer table."""
    value = String(b"x")
    value.path, value.root = ("a", "b", "c"), {"b": {"c": "x"}}
    values = with_tables_at({b"p/a/b/c": value}, b"p/", [("a",), ("a", "b")])
    assert {b"p/a": b'{"b":{"c":"x"}}'} == values
    assert {b"p/a/b", b"p/a/b/c"} == replaced_keys_of(values)


def test_the_hint_undoes_the_import(node):
    node.imports(FILE, "--prefix", "p/")
    before = node.values("p/")
    words = shlex.split(node.imports(FILE, *WITH_MODEL)[0].stderr.splitlines()[-1])
    run(node, *words[words.index("undo", words.index("hraft")) :])
    assert before == node.values("p/")


def test_the_hint_for_a_node_without_a_history_undoes_the_import(node, monkeypatch):
    monkeypatch.setattr("hraft.cli.store.history.reading.PATH", "/v1/unknown")
    node.imports(FILE, "--prefix", "p/")
    before = node.values("p/")
    export, undo = (shlex.split(line) for line in node.imports(FILE, *WITH_MODEL)[0].stderr.splitlines()[-2:])
    text = run(node, *export[export.index("export") : -2])[1]
    node.imports(json.loads(text), *undo[undo.index("import") + 2 :])
    assert before == node.values("p/")


def test_only_prune_deletes_entries_that_the_file_lacks(node):
    node.set({"p/options": '{"password": "SECRET", "debug": true, "tls": {"version": 1.10}}'})
    assert "SECRET" not in node.imports(FILE, *WITH_MODEL, "--dry-run", is_json=True)[1]
    assert "'p/options' keeps entries" in node.imports(FILE, *WITH_MODEL)[0].stderr
    assert {"p/options": '{"debug":false,"tls":{"verify":null,"version":1.10},"password":"SECRET"}'} == node.values("p/")
    node.imports(FILE, *WITH_MODEL, "--prune")
    assert {"p/options": TABLE} == node.values("p/")


def test_a_file_is_refused_if_a_stored_key_would_override_an_entry_of_its_table(node):
    node.set({"p/options/tls": "off"})
    result, _ = node.imports(FILE, *WITH_MODEL)
    assert 2 == result.exit_code
    assert "'p/options/tls': it overrides an entry of the file's JSON" in result.stderr
    assert {"p/options/tls": "off"} == node.values("p/")


def test_a_key_that_overrides_an_entry_until_it_expires_stays_with_a_warning(node):
    node.change("PUT", "/v1/kv/p/options/tls?lease=12", b"off")
    assert "'p/options/tls' overrides an entry of the file's JSON until it expires" in node.imports(FILE, *WITH_MODEL)[0].stderr
    assert {"p/options": TABLE, "p/options/tls": "off"} == node.values("p/")


def test_a_table_that_is_too_large_for_one_key_is_refused_if_it_would_lose_a_type(node):
    half = "x" * (limits.REQUEST_BODY_BYTES // 2)
    result, _ = node.imports({"options": {"a": half, "b": half, "debug": False}}, *WITH_MODEL, "--dry-run")
    assert 2 == result.exit_code
    assert "'p/options/debug'" in result.stderr


def test_a_table_does_not_replace_another_value_of_its_key(node):
    node.imports({"databases/a/options": '{"a": 1}', "databases": {"a": {"options": {"b": "2"}}}}, *WITH_MODEL)
    assert {"p/databases/a/options": '{"a": 1}', "p/databases/a/options/b": "2"} == node.values("p/")


class OpenDb(BaseModel):
    model_config = ConfigDict(extra="allow")
    host: str = ""
    port: int = 5432


class SizedDb(BaseModel):
    host: str = ""
    port: int = 5432
    size: int | str = 0


class WithOpenDb(BaseModel):
    token: str
    db: OpenDb = OpenDb(port=6432)


class WithValidator(BaseModel):
    token: str
    db: SizedDb = SizedDb(port=6432)

    @model_validator(mode="before")
    @classmethod
    def unchanged(cls, document):
        return document


@pytest.mark.parametrize(
    ("model", "entry"), [(WithOpenDb, {"echo": "5"}), (WithOpenDb, {"pool": {"echo": "5"}}), (WithValidator, {"size": "5"})]
)
def test_a_nested_model_keeps_its_keys_and_so_its_default_instance(node, model, entry):
    sys.modules["program"].Settings = model
    node.set({"p/token": "t"})
    assert 0 == node.imports({"db": {"host": "prod", **entry}}, *WITH_MODEL)[0].exit_code
    assert ("prod", None) == (node.values("p/").get("p/db/host"), node.values("p/").get("p/db"))


@pytest.mark.parametrize("table", [{}, {"/api/": "x"}])
def test_a_table_whose_entries_have_no_keys_deletes_no_entry(node, table):
    node.imports({"options": {"a": 1}}, *WITH_MODEL)
    assert "'p/options' keeps entries" in node.imports({"options": table}, *WITH_MODEL)[0].stderr
    assert {**table, "a": 1} == json.loads(node.values("p/")["p/options"])
    node.imports({"options": table}, *WITH_MODEL, "--prune")
    assert table == json.loads(node.values("p/")["p/options"])


def test_a_table_keeps_the_order_of_the_file(node):
    table = {"/api/": 1, "b": {"": 2, "c": 3}, "": 4, "a": False}
    node.imports({"options": table}, *WITH_MODEL)
    assert {"p/options": json.dumps(table, separators=(",", ":"))} == node.values("p/")


def test_keys_below_a_stored_table_get_a_warning_without_a_model(node, tmp_path):
    node.set({"p/options": TABLE, "p/empty": "{}", "p/text": "{name}"})
    (file := tmp_path / "a.yaml").write_text("empty: {a: 1}\ntext: {a: 1}\noptions:\n  tls:\n    verify: 1\n  size: 2")
    for words, count in (["--dry-run"], 1), ([], 1), (["--prune"], 0):
        stderr = run(node, "import", str(file), "--prefix", "p/", *words)[0].stderr
        assert 2 * count + words.count("--prune") == stderr.count("warning")
        assert count == stderr.count(": 'p/options/tls/verify' (line 5), 'p/options/size' (line 6);")
        assert count == stderr.count("'p/text' stays in the store, so a model ignores 'p/text/a' (line 2)")


def test_a_file_that_has_the_key_of_a_table_gets_no_warning(node):
    node.set({"p/options": TABLE})
    assert "warning" not in node.imports({"options": TABLE, "options/a": "false"}, "--prefix", "p/")[0].stderr


def test_each_false_in_a_table_is_counted_in_one_warning(node, tmp_path):
    (file := tmp_path / "a.yaml").write_text("a: false\nb:\n  c: 'false'\n" + "".join(f"  d{n}: false\n" for n in range(7)))
    stderr = run(node, "import", str(file))[0].stderr
    assert 1 == stderr.count("warning")
    assert ": 'b/d0' (line 4), 'b/d1' (line 5)" in stderr
    assert "(line 8) and 2 more;" in stderr


class Target(BaseModel):
    options: dict[str, Any]

    @field_validator("options")
    @classmethod
    def has_url(cls, options):
        if "url" not in options:
            raise ValueError("needs a url")
        return options


class RefusedTarget(BaseModel):
    options: dict[str, Any]

    @model_validator(mode="after")
    def refuse(self):
        raise ValueError(f"{self.options.get('url')} is down")


@pytest.mark.parametrize("target", [Target, RefusedTarget])
def test_a_check_with_many_errors_takes_linear_work(target):
    class Targets(BaseModel):
        targets: dict[str, target]

    def calls_count(count):
        values = {f"targets/{n}/options/{'uri' if target is Target else 'url'}": b"http://h%03d" % n for n in range(count)}
        reader, profile = SettingsReader(Targets, ""), cProfile.Profile()
        re.purge()
        errors = profile.runcall(lambda: reader.errors(reader.convert(values)))
        assert count == len(errors)
        assert not any("http" in str(error) for error in errors)
        return sum(entry.callcount for entry in profile.getstats())

    assert calls_count(200) < 2.1 * calls_count(100)
