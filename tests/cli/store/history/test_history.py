"""What `hraft history` prints."""

import json

import pytest

from hraft.client.errors import OutcomeUnknown
from hraft.kv.commands import Put, Set, SetMany, Transaction
from tests.cli.store.history.history_cases import HistoryNode


@pytest.fixture
def node():
    return HistoryNode(who="admin")


def test_the_changes_have_their_user_and_time_newest_first(node):
    node.write("p/a", "")
    node.apply(Transaction((), (Put(b"p/a", b"1", lease=12), Put(b"p/lock", b"1", lease=12))), "bob")
    rows = ['5\t2027-01-08T02:14:09Z\tbob\tp/a\t""\t(expires)', '4\t2027-01-08T02:14:09Z\tann\tp/a\t(none)\t""']
    assert rows == node.hraft("history", "--prefix", "p/")[1].splitlines()


def test_without_a_journal_the_reach_and_the_command_to_enable_one_are_named(node):
    _, printed, errors = node.hraft("history", "web/a")
    assert printed.startswith("1\t-\t-\tweb/a")
    assert "reaches back to revision 1" in errors
    assert "hraft history --prefix web/ --enable" in errors


def test_long_values_show_their_difference_as_text_even_on_a_narrow_terminal(node, monkeypatch):
    monkeypatch.setenv("COLUMNS", "60")
    monkeypatch.setenv("NO_COLOR", "1")
    for word in ("red", "\x1b[2J\n"):
        node.apply(Set(b"p/a", f"{'é' * 500}{word}{'x' * 500}".encode()), "\x1b[1m")
    _, row = node.hraft("history", "p/a", "--limit", 1, is_terminal=True)[1].splitlines()
    assert row.isprintable()
    assert "éredx" in row
    assert "é\\x1b[2J\\nx" in row


def test_a_large_revision_is_folded_across_pages_except_in_json(node, monkeypatch):
    monkeypatch.setattr("hraft.web.store.history._PAGE_CHANGES_COUNT", 7)
    node.write("p/a", "x")
    node.apply(SetMany(tuple((b"p/%d" % number, b"\xff") for number in range(30))))
    _, printed, errors = node.hraft("history", "--prefix", "p/", "--limit", 1)
    assert (1, True, True) == (printed.count("\n"), "(30 keys)" in printed, "--limit" in errors)
    _, printed, errors = node.hraft("history", "--prefix", "p/", is_json=True)
    assert 31 == len({json.loads(line)["key"] for line in printed.splitlines()})
    assert all(map(json.loads, errors.splitlines()))


def test_the_limit_for_a_key_is_named_once_it_hides_changes(node):
    for number in range(25):
        node.write("p/a", str(number))
    for expected in ((25, False), (20, True)):
        _, printed, errors = node.hraft("history", "p/a")
        assert expected == (printed.count("\n"), "last 20 changes" in errors)
        node.forget_watch_history()


def test_a_folder_without_the_option_gets_a_hint(node):
    code, _, errors = node.hraft("history", "web/")
    assert (1, True) == (code, errors.endswith("hraft history --prefix web/\n"))


def test_prefixes_are_enabled_listed_and_erased_after_a_confirmation(node):
    assert "no longer possible" in node.hraft("history", "--prefix", "web/", "--enable")[2]
    assert 5 == node.hraft("history", "--prefix", "p/", "--erase")[0]
    assert "p/\t4\t-\nweb/\t4\t-\n" == node.hraft("history")[1]
    node.hraft("history", "--prefix", "p/", "--erase", "--yes")
    assert "web/\t4\t-\n" == node.hraft("history")[1]


def test_an_unknown_outcome_of_enabling_also_warns_of_downgrades(node):
    node.before = {1: OutcomeUnknown("lost")}
    code, _, errors = node.hraft("history", "--prefix", "web/", "--enable")
    assert (4, True) == (code, "downgrade" in errors)


@pytest.mark.parametrize("line", ["web/ --enable", "--prefix web/* --enable", "--prefix a --enable --erase", "a --prefix b"])
def test_slips_send_no_request(node, line):
    assert (2, []) == (node.hraft("history", *line.split())[0], node.requests)
