"""Imports and exports neither delete the marks of jobs nor set them back."""

import json
from dataclasses import dataclass

import pytest

from tests.cli.cli_doubles import run
from tests.cli.store.import_doubles import Node

RUN = '{"last_run_at":"2027-03-01T00:00:00Z","total_run_count":%d,"timezone":null,"enable_utc":true}'
each_mark = pytest.mark.parametrize(
    ("prefix", "name", "old", "new"),
    [
        ("p/", "bills/once", "2027-03", "2027-04"),
        ("p/", "once", "release-9", "release-10"),
        ("celery/", "shop/runs/mail", RUN % 9, RUN % 10),
        ("LIMITS:", "LIMITER/ann/20/2/year", "9", "10"),
    ],
)


@dataclass
class Settings:
    size: int = 1


@each_mark
@pytest.mark.parametrize("model", [(), ("--model", f"{__name__}:Settings")])
def test_a_mark_is_not_pruned(prefix, name, old, new, model, monkeypatch):
    monkeypatch.syspath_prepend(".")
    node = Node()
    node.set({prefix + name: new, f"{prefix}other": "x"})
    assert repr(prefix + name) in node.imports({}, "--prefix", prefix, "--prune", *model)[0].stderr
    assert {prefix + name: new} == node.values(prefix)


@each_mark
@pytest.mark.parametrize("prune", [(), ("--prune",)])
def test_an_import_moves_a_mark_only_forward(prefix, name, old, new, prune):
    node = Node()
    for value, expected in (old, old), (new, new), (old, new):
        result, _ = node.imports({name: value}, "--prefix", prefix, *prune)
        assert {prefix + name: expected} == node.values(prefix)
        assert (value != expected) == ("not set back" in result.stderr)


@each_mark
def test_only_an_export_of_the_present_has_marks(prefix, name, old, new):
    """It can move an application to another cluster."""
    node = Node()
    node.set({prefix + name: old})
    assert {name: old} == json.loads(run(node, "export", "--prefix", prefix)[1])
    result, printed = run(node, "export", "--prefix", prefix, "--revision", str(node.revision))
    assert {} == json.loads(printed)
    assert repr(prefix + name) in result.stderr


def test_settings_with_similar_names_are_changed_and_pruned():
    node = Node()
    node.set({"p/a/once": "true", "p/nonce": "7", "p/runs/a": '{"count": 1}', "p/runs/b": "3", "p/retry/once": "1"})
    node.imports({"retry/once": 0}, "--prefix", "p/", "--prune")
    assert {"p/retry/once": "0"} == node.values("p/")
