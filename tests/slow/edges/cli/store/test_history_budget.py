"""The slow tests that belong to tests/cli/store/test_history_budget.py."""

import pytest

from hraft.limits import StoreLimits
from tests.cli.cli_doubles import run
from tests.cli.store.history_budget_cases import WARNING, imports, node_with
from tests.cli.store.import_doubles import numbered

#: Keys before the import, keys of the file, and options.
IMPORTS = {
    "new keys": ({}, numbered(20), ()),
    "shorter values": (numbered(20, value="x" * 300), numbered(20), ()),
    "some unchanged": (numbered(20), numbered(30) | numbered(5, value="22"), ()),
    "in parts": (numbered(70, value="old"), numbered(140), ()),
    "pruned": (numbered(20, value="x" * 300), numbered(3) | numbered(2, value="x" * 300), ("--prune",)),
    "pruned in parts": (numbered(140), numbered(3, value="22"), ("--prune",)),
}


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
    assert [is_lost] * 3 == [WARNING in dry.stderr, WARNING in real.stderr, "--revision" not in real.stderr]
