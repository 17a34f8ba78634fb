"""How much a search for past changes examines. `test_journals.py` checks what it finds."""

import pytest

from hraft.kv import change_search
from hraft.kv.change_search import ChangeSearch
from hraft.kv.commands import EnableHistory, Set, encode_command
from hraft.kv.store import KeyValueStore


@pytest.mark.parametrize(("name", "is_prefix"), [(b"a/", True), (b"a/7", False)])
def test_a_search_stops_when_the_journal_has_supplied_its_page(monkeypatch, name, is_prefix):
    monkeypatch.setattr(change_search, "_STEP_ITEMS_COUNT", 10)
    store = KeyValueStore()
    puts = [Set(b"%s/%d" % (folder, number), b"x") for folder in (b"b", b"a") for number in range(200)]
    for index, command in enumerate([EnableHistory("a/", 20, 2**20), *puts], 1):
        store.apply(index, encode_command(command))
    steps = list(ChangeSearch(store._keyspace, name, is_prefix).find(0, store.revision + 1, None, 2))
    assert len(steps) <= 3
