"""`hraft undo` puts back the named changes, and overwrites no other change."""

import json
import shlex
from random import Random

import pytest

from hraft.kv.commands import DeleteRange, Increment, Put, Set, SetMany, Transaction
from tests.cli.store.history.history_cases import HistoryNode

PREFIX = ("--prefix", "p/")
KEYS = ["p/a", "p/b", "p/c", "p/d"]


@pytest.fixture(params=[False, True], ids=["watch history", "journal"])
def node(request):
    return HistoryNode(request.param)


def set_all(node, keys, value):
    return node.apply(SetMany(tuple((key.encode(), value.encode()) for key in keys)))


def refusal(node, *words):
    revision = node.revision
    code, _, errors = node.hraft("undo", *words)
    assert (5, revision) == (code, node.revision)
    return errors


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 30))])
def test_an_undo_never_overwrites_a_change_that_it_was_not_given(seed, monkeypatch, tmp_path):
    """The test oracle is the list of all events. Other writers, and a second undo, run between the requests of the command."""

    def write():
        before = node.revision
        if dice.random() < 0.5:
            node.write(dice.choice(KEYS), dice.choice([None, "x", "y"]))
        else:
            set_all(node, ["q", *dice.sample(KEYS, 2)], dice.choice("xyz"))
        foreign.update(range(before + 1, node.revision + 1))

    def interfere():
        node.before = {}
        if dice.random() < 0.3:
            node.hraft(*words)
        else:
            write()

    def changes():
        events = [event for change in node.store.changes_after(0) for event in change.events]
        found = [
            (each.revision, each.key, each.previous and each.previous.value, each.record and each.record.value) for each in events
        ]
        return [each for each in found if each[2] != each[3]]

    if seed % 4 > 1:  # Write in parts.
        monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
        monkeypatch.setattr("hraft.cli.store.history.undo_writing.fits_into_transaction", lambda *_: False)
        monkeypatch.setattr("hraft.cli.store.bulk_write._KEYS_COUNT", 2)
    dice, node, foreign, undone_count = Random(seed), HistoryNode(seed % 2), set(), 0
    for _ in range(20):
        for _ in range(3):
            write()
        start = node.revision
        named = dice.sample(range(start - 2, start + 1), dice.randint(1, 3))
        words = ["undo", *PREFIX, *named, *dice.choice([[], ["--partial"]])]
        node.before = {dice.randint(1, 6): interfere}
        node.hraft(*words)
        everything = changes()
        for revision, key, _, new in everything:
            if revision > start and revision not in foreign:
                earlier = [each for each in everything if each[1] == key and each[0] < revision]
                first = next(each for each in earlier if each[0] in named)
                assert key.startswith(b"p/")
                assert {each[0] for each in earlier[earlier.index(first) :]} <= set(named)
                assert first[2] == new
                undone_count += 1
    assert undone_count


def test_a_revision_is_put_back_atomically_and_only_once(node):
    set_all(node, ["p/a", "p/b"], "old")
    wrong = node.apply(Transaction((), (Put(b"p/a", b"x"), DeleteRange(b"p/b"), Put(b"p/c", b"x"), Put(b"q", b"x"))))
    assert "2 keys would be put back, 1 key would be deleted" in node.hraft("undo", *PREFIX, wrong, "--dry-run")[1]
    for changed_count in (3, 0):
        code, printed, _ = node.hraft("undo", *PREFIX, wrong, is_json=True)
        assert (0, changed_count) == (code, json.loads(printed.splitlines()[-1])["changed"])
        assert ({"p/a": "old", "p/b": "old"}, wrong + 1) == (node.contents(), node.revision)
    assert b"x" == node.store.get(b"q").value


def test_an_old_undo_does_not_bring_a_finished_job_back(node):
    node.write("p/job", "send")
    wrong = node.write("p/job", None)
    node.hraft("undo", "p/job", wrong)
    node.write("p/job", None)
    assert f"'p/job' was changed again, at revisions {wrong + 1} {wrong + 2}" in refusal(node, "p/job", wrong)


@pytest.mark.parametrize("request_number", [2, 3])
def test_a_key_that_returns_to_its_value_during_the_command_is_not_written(node, request_number):
    node.write("p/a", "x")
    wrong = node.write("p/a", "y")
    node.before = {request_number: lambda: (node.write("p/a", "z"), node.write("p/a", "y"))}
    assert (5, {"p/a": "y"}) == (node.hraft("undo", "p/a", wrong)[0], node.contents())


def run_job(node, key):
    return lambda: (node.write(key, "send"), node.write(key, None))


def test_a_key_that_is_created_and_deleted_during_the_command_stays_deleted_or_is_reported(node):
    outcomes = []
    for request_number in (2, 3, 4):
        key = f"p/job{request_number}"
        _, wrong = run_job(node, key)()
        node.before = {request_number: run_job(node, key)}
        code, _, errors = node.hraft("undo", key, wrong)
        assert f"deleted '{key}' again" in errors
        outcomes.append((code, key in node.contents()))
    assert [(5, False), (5, False), (4, True)] == outcomes


def test_an_unfinished_undo_saves_the_values_that_it_may_have_pushed_out_of_the_history(node, tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    keys = [f"p/{number:03}" for number in range(200)]
    set_all(node, keys, "old")
    wrong = node.apply(Transaction((), (DeleteRange(b"p/", b"p0"),)))

    def disturb():
        if node.revision == wrong + 1:
            run_job(node, keys[-1])()

    node.before = dict.fromkeys(range(20), disturb)
    code, _, errors = node.hraft("undo", *PREFIX, wrong)
    [saved] = tmp_path.iterdir()
    assert (4, True, False) == (code, str(saved) in errors, keys[-1] in node.contents())
    node.hraft("import", saved)
    assert dict.fromkeys(keys, "old") == node.contents()


@pytest.mark.parametrize(("end", "has_more"), [("50", False), ("5", True)])
def test_a_difference_beyond_the_shown_part_is_pointed_out(node, end, has_more):
    middle = " and so on" * 8
    node.write("p/a", f"dhl{middle}50")
    wrong = node.write("p/a", f"fedex{middle}{end}")
    assert has_more == ("more differs" in node.hraft("undo", "p/a", wrong)[1])


def test_a_prefix_without_a_slash_gets_a_warning(node):
    assert "no slash" in node.hraft("undo", "--prefix", "p/a", node.write("p/ab", "x"))[2]


def test_a_key_that_is_created_just_before_the_write_keeps_its_value(node):
    _, wrong = run_job(node, "p/a")()
    node.before = {4: lambda: node.write("p/a", "new")}
    assert (5, {"p/a": "new"}) == (node.hraft("undo", "p/a", wrong)[0], node.contents())


def test_a_key_that_has_its_old_value_but_will_expire_is_not_back(node):
    node.write("p/a", "x")
    assert "has a lease" in refusal(node, "p/a", node.apply(Transaction((), (Put(b"p/a", b"x", lease=12),))))


def test_two_counters_of_one_transaction_get_a_warning():
    node = HistoryNode(is_recorded=False)
    wrong = node.apply(Transaction((), (Increment(b"p/a", 1), Increment(b"p/b", 1))))
    assert "counter" in node.hraft("undo", *PREFIX, wrong, "--dry-run")[2]


def test_partial_skips_and_names_leases_checkpoints_and_later_changes(node):
    node.apply(Transaction((), (Put(b"p/had", b"x", lease=12),)))
    wrong = set_all(node, ["p/had", "p/has", "p/job/once", "p/later", "p/free"], "2027")
    node.apply(Transaction((), (Put(b"p/has", b"x", lease=12), Put(b"p/later", b"x"))))
    assert "--partial undoes the changes of the other 1 key" in refusal(node, *PREFIX, wrong)
    errors = node.hraft("undo", *PREFIX, wrong, "--partial")[2]
    assert ["p/had", "p/has", "p/job/once", "p/later"] == list(node.contents())
    assert all(f"skipped: '{key}'" in errors for key in node.contents())


def test_a_deleted_checkpoint_is_restored(node):
    node.write("p/job/once", "2027-03")
    node.hraft("undo", *PREFIX, node.write("p/job/once", None))
    assert {"p/job/once": "2027-03"} == node.contents()


def test_an_increment_counts_as_a_later_change(node):
    wrong = node.write("p/n", "5")
    node.apply(Transaction((), (Increment(b"p/n", 1),)))
    assert "changed again" in refusal(node, "p/n", wrong)


def test_without_a_journal_a_single_integer_needs_its_key():
    node = HistoryNode(is_recorded=False)
    wrong = node.write("p/n", "5")
    assert "may be a counter" in refusal(node, *PREFIX, wrong)
    assert "is a counter" in node.hraft("undo", "p/n", wrong)[2]
    assert {} == node.contents()


def test_an_integer_that_has_replaced_other_text_is_no_counter():
    node = HistoryNode(is_recorded=False)
    node.write("p/flag", "0.5%")
    assert "counter" not in node.hraft("undo", *PREFIX, node.write("p/flag", "1"))[2]
    assert {"p/flag": "0.5%"} == node.contents()


def test_half_a_revision_is_not_undone_in_silence_after_the_limit_for_one_key():
    node = HistoryNode()
    wrong = set_all(node, ["p/a", "p/b"], "x")
    later = [node.write("p/a", f"v{number}") for number in range(20)]
    node.forget_watch_history()
    assert "'p/a' was changed again" in refusal(node, *PREFIX, wrong)
    assert "no longer recorded" in refusal(node, *PREFIX, wrong, *later)


def test_a_prefix_that_is_recorded_only_in_part_is_refused():
    node = HistoryNode()
    wrong = set_all(node, ["p/a", "pq"], "x")
    node.forget_watch_history()
    assert "may be missing" in refusal(node, "--prefix", "p", wrong)
    assert (0, {}) == (node.hraft("undo", *PREFIX, wrong)[0], node.contents())


def test_a_mistyped_revision_is_refused_even_beside_a_right_one(node):
    right, other = node.write("p/a", "x"), node.write("q", "x")
    assert f"no change at revision {other}" in refusal(node, *PREFIX, right, other, "--partial")
    assert "does not exist yet" in refusal(node, "p/a", other + 1)


@pytest.mark.parametrize("words", [[], [4], ["--prefix", "", 4], [*PREFIX, "p/a", 4], ["p/a", "0"], ["p/a", "4,5"]])
def test_a_key_or_a_prefix_and_a_revision_are_required(node, words):
    assert 4 == node.write("p/a", "x")
    assert (2, 4) == (node.hraft("undo", *words)[0], node.revision)


def test_without_a_revision_the_command_for_the_newest_change_of_one_key_is_shown(node):
    node.write("p/a", "20")
    wrong = node.write("p/a", "50")
    _, printed, errors = node.hraft("undo", "p/a")
    assert (wrong, True) == (node.revision, "20\t50" in printed)
    node.hraft(*shlex.split(errors.partition("newest change: hraft ")[2]))
    assert {"p/a": "20"} == node.contents()


def offered_words(errors):
    return shlex.split(errors.rpartition(": hraft ")[2])


@pytest.mark.parametrize("orders", [["p/orders/1"], ["p/orders/2"], ["p/orders/2", "p/orders/3"]])
def test_the_command_that_is_offered_for_a_prefix_cannot_change_a_programs_newest_record(node, orders):
    node.write("p/orders/1", "open")
    wrong = node.write("p/price", "cheap")
    newest = set_all(node, orders, "paid")
    words = offered_words(node.hraft("undo", *PREFIX)[2])
    assert (2, newest) == (node.hraft(*words)[0], node.revision)
    node.hraft(*words[:-1], wrong)
    assert {"p/orders/1", *orders} == set(node.contents())


def test_the_offer_for_a_new_key_says_that_it_deletes_the_key(node):
    node.write("p/a", "x")
    assert "deletes the key" in node.hraft("undo", "p/a")[2]
    node.write("p/a", "y")
    assert "deletes the key" not in node.hraft("undo", "p/a")[2]


@pytest.mark.parametrize("selection", [["p/a"], PREFIX])
def test_the_user_has_to_choose_the_later_revisions_after_a_refusal(node, selection):
    node.write("p/a", "x")
    wrong, later = node.write("p/a", "y"), node.write("p/a", "z")
    errors = refusal(node, *selection, wrong)
    assert "from before" in errors
    words = offered_words(errors)
    assert (2, later) == (node.hraft(*words)[0], node.revision)
    node.hraft(*words[:-1], later)
    assert {"p/a": "x"} == node.contents()


def test_a_deletion_is_counted_as_a_deletion(node):
    wrong = node.write("p/a", "x")
    for summary in ("1 key deleted", "0 keys put back, 1 already back"):
        assert summary == node.hraft("undo", "p/a", wrong)[1].splitlines()[-1]


@pytest.mark.parametrize("options", [[], ["--dry-run"]])
def test_a_prefix_gets_one_note_about_the_changes_that_are_left_out(node, options):
    node.apply(Transaction((), (Put(b"p/a", b"x"), Put(b"p/token", b"x", lease=12))))
    wrong = node.apply(Transaction((), (DeleteRange(b"p/", b"p0"),)))
    code, _, errors = node.hraft("undo", *PREFIX, wrong, *options)
    assert (0, 1) == (code, errors.count("keys that expire, and increments in a recorded prefix"))
    assert "" == node.hraft("undo", "p/a", wrong, *options)[2]


def test_a_range_of_revisions_points_to_an_export(node):
    revisions = [node.write(key, "x") for key in ("p/a", "q", "p/b")]
    assert "hraft export --revision" in refusal(node, *PREFIX, *revisions)
    assert "hraft export --revision" in node.hraft("undo", *PREFIX, "4..6")[2]


@pytest.mark.parametrize("name", ["rollback", "revert"])
def test_other_names_point_to_undo_and_write_nothing(node, name):
    code, _, errors = node.hraft(name, "p/a", node.write("p/a", "x"))
    assert (2, True, []) == (code, "`hraft undo`" in errors, node.requests)


def test_a_revision_without_a_key_is_explained(node):
    first, second = node.write("p/a", "x"), node.write("p/a", "y")
    errors = node.hraft("undo", first)[2]
    assert f"hraft undo KEY {first}" in errors
    assert "no changes were found" not in errors
    assert "pass a KEY or --prefix before" in refusal(node, first, second)


def test_a_key_can_be_a_number(node):
    node.write("2052", "x")
    node.hraft(*offered_words(node.hraft("undo", "2052")[2]))
    assert node.store.get(b"2052") is None


def test_the_help_lists_each_reason_for_a_refusal(node):
    text = " ".join(node.hraft("undo", "--help")[1].split())
    reasons = ["changed again", "lease", "checkpoint", "may be a counter", "may be missing", "no longer recorded", "no change"]
    assert [] == [reason for reason in reasons if reason not in text]


@pytest.mark.slow
def test_a_large_binary_value_is_put_back(node):
    node.apply(Set(b"p/a", value := b"\xff" * 2_000_000))
    node.hraft("undo", *PREFIX, set_all(node, ["p/a", "p/b"], "x"))
    assert (True, None) == (value == node.store.get(b"p/a").value, node.store.get(b"p/b"))
