"""What test_history_budget.py shares with its slow tests in tests/slow/edges/cli/store."""

from hraft.kv.store import KeyValueStore
from tests.cli.store.import_doubles import Node

WARNING = "larger than the history"


def node_with(before, store_limits):
    node = Node("writer")
    node.site.node.state_machine = KeyValueStore(store_limits)
    node.set({"other": "1", **before})
    return node


def imports(node, pairs, *words):
    return node.imports({key.removeprefix("p/"): value for key, value in pairs.items()}, "--prefix", "p/", *words)[0]
