"""The chaos run's model must reject a wrong history for each of its rules, and a run that has achieved too little must fail."""

import ast
import re
from collections import Counter
from pathlib import Path

import pytest

from tests.release.chaos import achievements, model
from tests.release.chaos.model import COUNTER, DATA, LOCK, NOT_DONE, OK, UNKNOWN, Call, Change, History, Record
from tests.release.chaos.relays import LOSSES

A, B, LEASED = DATA + "a", DATA + "b", DATA + "leased7"
FIRST_HOLDER, SECOND_HOLDER = LOCK + "/1", LOCK + "/2"


def right_history():
    """Return a history in which call N runs from time N to N + 0.5, and revision R is seen at time R + 0.9."""
    first_a = Record("1", 1, 1, 1, None)
    calls = [
        Call("put", 1, put=(A,), result=1),
        Call("increment", 2, result=2),
        Call("get", 3, prefix=A, result={A: first_a}),
        Call("txn", 4, compare={A: 1}, put=(B,), delete=(A,), result=4, revision=4),
        Call("put-if", 5, compare={A: 1}, put=(A,)),
        Call("leased-put", 6, put=(LEASED,), lease=7, expires_at=8.0, result=6),
        Call("leased-put", 7, put=(A,), lease=7, expires_at=8.0, result=7),
        Call("acquire", 9, result=9),
        Call("fenced-put", 11, fence=9, put=(B,), result=11),
        Call("is-held", 12, result=9),
        Call("txn", 14, fence=9, put=(B,), revision=13),
        Call("increment", 16, result=18),
        Call("mirror", 17, prefix=DATA, result={B: Record("11", 4, 11, 2, None)}),
    ]
    for call in calls:
        call.began_at, call.ended_at, call.outcome = call.number, call.number + 0.5, OK
    events = {
        1: {A: first_a},
        2: {COUNTER: Record("2", 2, 2, 1, None)},
        4: {A: None, B: Record("4", 4, 4, 1, None)},
        6: {LEASED: Record("6", 6, 6, 1, 7)},
        7: {A: Record("7", 7, 7, 1, 7)},
        8: {LEASED: None, A: None},
        9: {FIRST_HOLDER: Record("", 9, 9, 1, 8)},
        10: {SECOND_HOLDER: Record("", 10, 10, 1, 9)},
        11: {B: Record("11", 4, 11, 2, None)},
        13: {FIRST_HOLDER: None},
        15: {SECOND_HOLDER: None},
        16: {COUNTER: Record("18", 2, 16, 2, None)},
    }
    return History(calls, [Change(revision, each, revision + 0.9) for revision, each in events.items()])


def edit(history, number, **fields):
    [call] = [call for call in history.calls if call.number == number]
    vars(call).update(fields)


def events_of(history, revision):
    [change] = [change for change in history.order if change.revision == revision]
    return change.events


def add_change(history, events):
    history.order.append(Change(20, events, 20.0))


def revoke(history, outcome, began_at):
    """Let the lease end long before it may expire, and add a revocation."""
    for number in (6, 7):
        edit(history, number, expires_at=99.0)
    history.calls.append(Call("revoke", 8, began_at=began_at, ended_at=began_at + 0.5, outcome=outcome, lease=7))


def lose_last_increment(history):
    history.order.pop()


def keep_leased_key(history):
    del events_of(history, 8)[A]


def watch(history, places):
    history.watches["a program"] = [history.order[place] for place in places]


def watch_briefly(history, since, place):
    history.calls.append(Call("watch", 30, outcome=OK, since=since, result=history.order[place]))


def mirror(history, *revisions):
    """Add a mirror that shows key B as each of these revisions has written it."""
    history.mirrors["a program"] = [{B: events_of(history, revision)[B]} for revision in revisions]


def add_call(history, kind, began_at, **fields):
    number = 30 + len(history.calls)
    history.calls.append(Call(kind, number, began_at=began_at, ended_at=began_at + 0.05, outcome=OK, **fields))


def read_new_and_then_old(history, **first_read):
    """Read twice while the first put is in progress, and before the observer has seen it."""
    edit(history, 1, ended_at=1.8)
    add_call(history, "range", 1.1, prefix=A, result=dict(events_of(history, 1)), **first_read)
    add_call(history, "get", 1.3, prefix=A, result={})


def hold_twice(history):
    add_call(history, "acquire", 13.1, result=10)
    add_call(history, "is-held", 13.5, result=9)


def release(history, result, began_at=13.0):
    add_call(history, "release", began_at, fence=9, result=result)


def release_after_a_known_loss(history, result):
    history.calls.append(Call("is-held", 29, began_at=12.8, ended_at=12.9, outcome=NOT_DONE, fence=9))
    release(history, result)


def miss_write_in_doubt(history):
    edit(history, 1, outcome=UNKNOWN, result=None, began_at=0.1, ended_at=0.2)
    add_call(history, "get", 0.5, prefix=A, result={})


def watch_wrong_value(history):
    watch(history, range(12))
    history.watches["a program"][0] = Change(1, {A: Record("other", 1, 1, 1, None)}, 1.9)


def use_ended_lease(history):
    history.calls.append(Call("leased-put", 30, put=(A,), lease=7))
    add_change(history, {A: Record("30", 20, 20, 1, 7)})


def count_from_garbage(history):
    events_of(history, 2)[COUNTER] = Record("garbage", 2, 2, 1, None)


WRONG = [
    ("wrong order", lambda history: history.order.append(history.order[-1])),
    ("write without a call", lambda history: add_change(history, {A: Record("99", 20, 20, 1, None)})),
    ("write without a call", lambda history: add_change(history, {A: Record("garbage", 20, 20, 1, None)})),
    ("write without a call", count_from_garbage),
    ("write with an ended lease", use_ended_lease),
    ("executed twice", lambda history: add_change(history, {A: Record("1", 20, 20, 1, None)})),
    ("executed twice", lambda history: add_change(history, {COUNTER: Record("34", 2, 20, 3, None)})),
    ("reported as not done", lambda history: edit(history, 1, outcome=NOT_DONE)),
    ("wrong result", lambda history: edit(history, 16, result=16)),
    ("wrong result", lambda history: edit(history, 4, result=None)),
    ("false condition", lambda history: edit(history, 4, compare={A: 0})),
    ("false condition", lambda history: edit(history, 11, fence=10)),
    ("wrong events", lambda history: events_of(history, 4).pop(A)),
    ("wrong events", lambda history: events_of(history, 16).update({COUNTER: Record("18", 2, 16, 3, None)})),
    ("deleted without a call", lambda history: add_change(history, {B: None})),
    ("lease ends early", lambda history: revoke(history, NOT_DONE, 8.0)),
    ("lease ends early", lambda history: revoke(history, OK, 9.0)),
    ("lease ends in part", keep_leased_key),
    ("lease never ends", lambda history: events_of(history, 15).clear()),
    ("write too early", lambda history: edit(history, 1, began_at=2.6, ended_at=2.7)),
    ("write too early", lambda history: edit(history, 1, began_at=1.95, ended_at=1.96)),
    ("lost write", lose_last_increment),
    ("lost write", lambda history: edit(history, 5, result=5)),
    ("impossible result", read_new_and_then_old),
    ("impossible result", lambda history: read_new_and_then_old(history, revision=1)),
    ("impossible result", hold_twice),
    ("impossible result", lambda history: add_call(history, "range", 3.0, prefix=DATA, result={}, revision=2)),
    ("impossible result", lambda history: edit(history, 3, result={})),
    ("impossible result", lambda history: edit(history, 3, result={A: Record("7", 7, 7, 1, 7)})),
    ("impossible result", lambda history: edit(history, 5, compare={A: 0})),
    ("impossible result", lambda history: edit(history, 9, result=10, ended_at=10.5)),
    ("impossible result", lambda history: edit(history, 12, began_at=13.95, ended_at=13.96)),
    ("impossible result", lambda history: edit(history, 14, revision=11)),
    ("impossible result", lambda history: edit(history, 17, result={B: Record("4", 4, 4, 1, None)})),
    ("impossible result", lambda history: revoke(history, OK, 6.55) or edit(history, 8, ended_at=6.6)),
    ("wrong watch", lambda history: watch(history, [0, *range(2, 12)])),
    ("wrong watch", lambda history: watch(history, [0, *range(12)])),
    ("wrong watch", lambda history: watch(history, range(11))),
    ("hidden loss", lambda history: release_after_a_known_loss(history, model.RELEASED)),
    ("false loss", lambda history: release(history, model.RAISED, began_at=10.0)),
    ("false loss", lambda history: release(history, model.CALLED_BACK, began_at=10.0)),
    ("wrong watch", watch_wrong_value),
    ("wrong mirror", lambda history: mirror(history, 11, 4)),
    ("wrong mirror", lambda history: history.mirrors.update(program=[events_of(history, 1) | {B: events_of(history, 4)[B]}])),
    ("wrong watch", lambda history: watch_briefly(history, since=2, place=3)),
]


@pytest.mark.parametrize(("rule", "spoil"), WRONG, ids=[rule for rule, _ in WRONG])
def test_a_wrong_history_is_rejected(rule, spoil):
    history = right_history()
    spoil(history)
    assert rule in [text.partition(":")[0] for text in model.violations(history)]


def test_a_mirror_that_misses_a_deletion_is_reported_with_that_key():
    history = right_history()
    history.mirrors["program"] = [events_of(history, 1) | {B: events_of(history, 4)[B]}]
    (text,) = model.violations(history)
    assert "a state that never existed" in text
    assert f"{A} as {events_of(history, 1)[A]} instead of missing" in text
    assert f"{B} as" not in text


def test_a_mirror_that_returns_to_an_older_state_is_reported_with_both_states():
    history = right_history()
    newer = {B: events_of(history, 11)[B]}
    history.mirrors["program"] = [newer, {}]
    assert [f"wrong mirror: program has gone back from {newer} to {{}}"] == list(model.violations(history))


def test_each_rule_has_a_wrong_history():
    source = Path(model.__file__).read_text("utf-8")
    rules = {*re.findall(r'yield f"([a-z ]+):', source), "lost write", "impossible result"}
    assert rules == {rule for rule, _ in WRONG}


@pytest.mark.parametrize(
    "change",
    [
        lambda history: watch(history, range(12)),
        lambda history: watch_briefly(history, since=2, place=2),
        lambda history: edit(history, 1, outcome=UNKNOWN, result=None, began_at=0.1, ended_at=0.2),
        lambda history: history.calls.append(Call("put", 30, put=(A,), outcome=UNKNOWN)),
        lambda history: history.calls.append(Call("put", 30, put=(A,), outcome=NOT_DONE)),
        lambda history: edit(history, 3, began_at=1.2, result={}),
        lambda history: revoke(history, UNKNOWN, 8.0),
        miss_write_in_doubt,
        lambda history: release(history, model.RELEASED),
        lambda history: release_after_a_known_loss(history, model.RAISED),
        lambda history: release_after_a_known_loss(history, model.CALLED_BACK),
        lambda history: mirror(history, 4, 11),
    ],
)
def test_a_right_history_is_accepted(change):
    history = right_history()
    change(history)
    assert [] == list(model.violations(history))


def test_a_stale_read_names_the_write_that_it_has_missed():
    history = right_history()
    edit(history, 3, began_at=1.6, result={})
    [violation] = model.violations(history)
    assert "'kind': 'get', 'number': 3" in violation
    assert "began after {'kind': 'put', 'number': 1" in violation


def test_the_model_imports_nothing_from_hraft_or_its_tests():
    tree = ast.parse(Path(model.__file__).read_text("utf-8"))
    imports = [ast.unparse(node) for node in ast.walk(tree) if isinstance(node, ast.Import | ast.ImportFrom)]
    assert [] == [line for line in imports if "hraft" in line or "tests" in line]


def test_a_run_must_achieve_enough():
    history = right_history()
    losses = {"asyncio": Counter(LOSSES)}
    for client in ("asyncio with session", "asyncio without session"):
        history.calls += [Call(kind, 0, client, outcome=OK, result=1) for kind in achievements.KINDS]
    history.calls.append(Call("put", 0, "asyncio without session", ended_at=1.0))
    add_call(history, "fenced-put", 12.0, client="asyncio with session", fence=9, result=12)
    history.calls.append(Call("is-held", 0, outcome=NOT_DONE))
    assert [] == achievements.missing(history, losses)

    history.calls = [call for call in history.calls if call.kind != "fenced-put" and call.number != 14 and call.outcome == OK]
    history.order.clear()
    del losses["asyncio"]["reset"]
    assert achievements.missing(history, losses) == [
        "response lost by reset for asyncio",
        "fenced write by asyncio",
        "unknown outcome for asyncio without session",
        "write with an old fencing token",
        "fenced write after a renewal",
        "lost lock",
        "expired lease",
    ]
