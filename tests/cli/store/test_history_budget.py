"""An import warns exactly if it loses its undo. The history of a real store is the judge, with small limits."""

import pytest

from hraft.client.errors import Unavailable
from hraft.kv.store import KeyValueStore
from hraft.limits import StoreLimits
from tests.cli.cli_doubles import run
from tests.cli.store.import_doubles import Node, numbered

WARNING = "larger than the history"


def node_with(before, store_limits):
    node = Node("writer")
    node.site.node.state_machine = KeyValueStore(store_limits)
    node.set({"other": "1", **before})
    return node


def imports(node, pairs, *words):
    return node.imports({key.removeprefix("p/"): value for key, value in pairs.items()}, "--prefix", "p/", *words)[0]


@pytest.mark.parametrize("words", [(), ("--prune",)])
def test_the_warning_comes_before_the_first_write(words, monkeypatch):
    monkeypatch.setattr("hraft.limits.DEFAULTS", StoreLimits(history_events_count=10))
    node, call = Node("writer"), Node.call

    async def without_writes(request, *others, **options):
        if b'"value":"new"' in (request.body or b""):
            raise Unavailable("down")
        return await call(node, request, *others, **options)

    node.call = without_writes
    assert (WARNING in imports(node, numbered(11, value="new"), *words).stderr, 0) == (True, node.count("p/"))


def test_old_values_that_are_too_large_for_one_request_are_counted(monkeypatch):
    monkeypatch.setattr("hraft.limits.TRANSACTION_BYTES", 3000)
    monkeypatch.setattr("hraft.cli.store.bulk_write._BATCH_BYTES", 2000)
    monkeypatch.setattr("hraft.limits.DEFAULTS", StoreLimits(history_bytes=20_000))
    result = imports(node_with(numbered(10, value="x" * 1000), StoreLimits()), numbered(10, value="y" * 1000))
    assert (0, True) == (result.exit_code, WARNING in result.stderr)


#: Keys before the import, keys of the file, and options.
IMPORTS = {
    "new keys": ({}, numbered(20), ()),
    "shorter values": (numbered(20, value="x" * 300), numbered(20), ()),
    "some unchanged": (numbered(20), numbered(30) | numbered(5, value="22"), ()),
    "in parts": (numbered(70, value="old"), numbered(140), ()),
    "pruned": (numbered(20, value="x" * 300), numbered(3) | numbered(2, value="x" * 300), ("--prune",)),
    "pruned in parts": (numbered(140), numbered(3, value="22"), ("--prune",)),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", IMPORTS)
@pytest.mark.parametrize("limit", ["history_events_count", "history_bytes"])
@pytest.mark.parametrize("lacking", [0, 1])
def test_the_warning_comes_exactly_if_the_undo_fails(name, limit, lacking, monkeypatch):
    before, pairs, words = IMPORTS[name]
    roomy = node_with(before, StoreLimits())
    used = getattr(roomy.site.node.state_machine, limit)
    imports(roomy, pairs, *words)
    store_limits = StoreLimits(**{limit: getattr(roomy.site.node.state_machine, limit) - used - lacking})
    monkeypatch.setattr("hraft.limits.DEFAULTS", store_limits)

    node = node_with(before, store_limits)
    revision = node.revision
    dry, real = imports(node, pairs, *words, "--dry-run"), imports(node, pairs, *words)
    is_lost = run(node, "export", "--prefix", "p/", "--revision", str(revision))[0].exit_code != 0
    assert (0, bool(lacking)) == (real.exit_code, is_lost)
    assert [is_lost] * 3 == [WARNING in dry.stderr, WARNING in real.stderr, "to undo this" not in real.stderr]
