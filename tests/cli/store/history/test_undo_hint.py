"""An import offers `hraft undo` only if that command would succeed. `test_hints.py` runs the offered commands."""

import pytest

from hraft.kv.commands import Increment, Put, Transaction
from tests.cli.store.history.history_cases import HistoryNode

PAIRS = {"p/a": "x", "p/n": "5"}


@pytest.mark.parametrize("is_recorded", [False, True])
def test_the_keys_are_not_read_again_if_no_other_client_has_written(is_recorded):
    node = HistoryNode(is_recorded)
    assert " undo --prefix p/ " in node.imports(PAIRS)[0].stderr
    assert "/v1/history" == node.requests[-1].path


@pytest.mark.parametrize(("operation", "command"), [(Increment(b"p/n", 1), "export"), (Put(b"q", b"x"), "undo")])
def test_a_write_that_the_history_omits_is_noticed(operation, command):
    node = HistoryNode()

    def write():
        if node.requests[-1].path == "/v1/history":
            node.apply(Transaction((), (operation,)))

    node.before = dict.fromkeys(range(20), write)
    assert f" {command} --prefix p/ " in node.imports(PAIRS)[0].stderr


def test_an_imported_checkpoint_gets_no_undo_command():
    assert " export " in HistoryNode().imports({**PAIRS, "p/job/once": "2027-03"})[0].stderr


def test_a_deletion_does_not_promise_keys_that_expire():
    node = HistoryNode()
    node.apply(Transaction((), (Put(b"p/a", b"x"), Put(b"p/token", b"x", lease=12))))
    assert "keys that expire" in node.hraft("del", "--prefix", "p/", "--in-parts")[2]
