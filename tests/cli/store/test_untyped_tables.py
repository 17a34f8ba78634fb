"""`hraft import --model` stores a table without types as JSON in one key."""

import json
import shlex
import sys
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import pytest

from hraft import limits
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
    assert "1 keys would change, 0 unchanged, 2 would be deleted" in node.imports(FILE, *WITH_MODEL, "--dry-run")[1]
    result, out = node.imports(FILE, *WITH_MODEL)
    assert ("1 keys changed, 0 unchanged, 2 deleted\n", revision + 1) == (out, node.revision)
    assert "warning" not in result.stderr
    assert {"p/options": TABLE, "p/options/own": "stays"} == node.values("p/")
    assert "0 keys changed, 1 unchanged\n" == node.imports(FILE, *WITH_MODEL)[1]


def test_the_hint_undoes_the_import(node):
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


def test_a_key_that_hides_an_entry_stays_with_a_warning(node):
    node.set({"p/options/tls": "off"})
    assert "'p/options/tls' stays in the store" in node.imports(FILE, *WITH_MODEL)[0].stderr
    assert {"p/options": TABLE, "p/options/tls": "off"} == node.values("p/")


def test_other_tables_keep_their_keys(node):
    database = {"host": "a", "anything": 1, "options": {"size": 1}}
    file = {"options": {"a": "b"}, "labels": {"a": 1}, "databases": {"main": database}, "anything": {"a": True}}
    warnings = [line.split("'")[1] for line in node.imports(file, *WITH_MODEL)[0].stderr.splitlines() if "warning" in line]
    assert ["p/anything/a", "p/databases/main/anything", "p/labels/a"] == warnings
    assert {*warnings, "p/options/a", "p/databases/main/host", "p/databases/main/options"} == node.values("p/").keys()


def test_a_table_that_is_too_large_for_one_key_gets_a_warning(node):
    half = "x" * (limits.REQUEST_BODY_BYTES // 2)
    result, _ = node.imports({"options": {"a": half, "b": half, "debug": False}}, *WITH_MODEL, "--dry-run")
    assert (0, True) == (result.exit_code, "'p/options/debug': it is read as text" in result.stderr)


def test_a_table_does_not_replace_another_value_of_its_key(node):
    node.imports({"databases/a/options": '{"a": 1}', "databases": {"a": {"options": {"b": 2}}}}, *WITH_MODEL)
    assert {"p/databases/a/options": '{"a": 1}', "p/databases/a/options/b": "2"} == node.values("p/")
