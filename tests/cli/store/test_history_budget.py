"""An import warns exactly if it loses its undo. The history of a real store is the judge, with small limits."""

import pytest

from hraft.client.errors import Unavailable
from hraft.limits import StoreLimits
from tests.cli.store.history_budget_cases import WARNING, imports, node_with
from tests.cli.store.import_doubles import Node, numbered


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
