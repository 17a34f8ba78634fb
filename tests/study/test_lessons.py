"""The lessons of `hraft study` with and without their rules, their exercises, and the steps for experiments."""

import pytest

from hraft.study import LESSONS, stories
from hraft.study.notation import table_of
from hraft.study.rules import RULES
from hraft.study.stage import Stage
from hraft.study.steps import WrongStep, steps_in
from tests.support.study_steps import play

LOST_WRITE = "n1 told its client that x was written, and n3 has replaced that entry with 3.3:noop (State Machine Safety)"
FALSE_PROMISE = "n1 told its client that x was written, but the committed entry 3 is 3.3:noop"
HARMS = [
    ("terms", "terms", FALSE_PROMISE),
    ("partition", "terms", FALSE_PROMISE),
    ("one-vote", "one-vote", "n1 and n2 were both elected in term 2"),
    ("saved-vote", "saved-vote", "n1 and n2 were both elected in term 2"),
    ("up-to-date", "up-to-date", LOST_WRITE),
    ("previous-entry", "previous-entry", FALSE_PROMISE),
    ("own-term", "own-term", LOST_WRITE),
    ("figure-8", "own-term", "n1 committed 2.2:noop, and n5 has replaced that entry"),
]
FIVE = "voters n1 n2 n3 n4 n5; "
SOLUTIONS = {
    "terms": "campaign n1; deliver n1->n3; campaign n1; campaign n2; campaign n2; deliver n2->n3 n3->n2 n3->n1",
    "one-vote": FIVE + "campaign n1; campaign n2; deliver n3 n4; deliver n3->n1 n4->n1 n3->n2 n4->n2",
    "saved-vote": FIVE + "campaign n1; campaign n2; deliver n1->n3 n1->n4 n2->n5; restart n3; deliver n2->n3; deliver n1 n2",
    "up-to-date": "campaign n1; settle; propose n1 x; settle n3; campaign n3; settle n1",
    "previous-entry": FIVE + "campaign n1; settle; partition n1 n2; propose n1 x; settle; campaign n3; settle; "
    "campaign n4; deliver n3 n5; heal; settle n1; pass-time 1 n1",
    "own-term": "entries-per-message 1; voters n1 n2 n3; campaign n1; settle; propose n1 x; drop; campaign n3; "
    "deliver n3->n1 n3->n2 n2->n3; drop; campaign n1; deliver n1->n2 n2->n1 n1->n2 n2->n1 n1->n2 n2->n1; drop; "
    "tick n3 3; deliver n3->n2 n2->n3; drop; campaign n3; settle n1",
}


def logs(stage):
    return ["".join(str(entry.term) for entry in server.disk.entries) for server in stage.cluster.servers.values()]


@pytest.mark.parametrize(("lesson", "rule", "harm"), HARMS)
def test_a_lesson_does_harm_only_without_its_rule(lesson, rule, harm):
    stage, told = play(stories()[lesson], rule)
    assert stage.harm.startswith(harm)
    assert told.endswith(f"Harm: {stage.harm}")
    assert play(stories()[lesson])[0].harm is None


@pytest.mark.parametrize("rule", RULES)
def test_an_exercise_has_a_solution_that_the_rule_prevents(rule):
    assert stories()[rule].splitlines()[-1].startswith("# Exercise: ")
    assert play(SOLUTIONS[rule], rule)[0].harm
    assert play(SOLUTIONS[rule])[0].harm is None


@pytest.mark.parametrize("rule", RULES)
def test_the_lack_of_a_rule_alone_is_no_harm(rule):
    lessons = ["replication", "election"] if rule == "terms" else ["partition", "election"]
    _, told = play("".join(stories()[lesson] for lesson in lessons), rule)
    assert "Harm" not in told
    assert "Warning" not in told


@pytest.mark.parametrize("rule", RULES.values(), ids=RULES)
def test_the_core_has_its_rule_back_after_each_step(rule):
    original = getattr(rule.owner, rule.name)
    for name in RULES:
        play("campaign n1; settle", name)
    assert getattr(rule.owner, rule.name) is original is not rule.replacement


@pytest.mark.parametrize("lesson", LESSONS)
def test_a_lesson_is_short_and_has_a_client(lesson):
    steps = [line for _, line in steps_in(stories()[lesson]) if not line.startswith("#")]
    assert len(steps) <= (40 if lesson == "figure-8" else 25)
    assert " its client" in play(stories()[lesson])[1]


def test_figure_8_has_the_pictures_of_the_paper():
    """The paper's leaders write no noop, so its picture (d) lacks the entry of term 5."""
    stage, pictures, comment = Stage(), [], ""
    for _, line in steps_in(stories()["figure-8"]):
        stage.play(line)
        if comment.startswith("# Picture"):
            pictures.append(" ".join(logs(stage)))
        comment = line
    assert pictures == ["12 12 1 1 1", "12 12 1 1 13", "124 12 12 1 13", "124 135 135 135 135", "124 124 124 1 13"]


def test_a_leader_that_a_follower_rejects_for_its_committed_entries_is_harm():
    stage, _ = play("campaign n1; settle; propose n1 x; settle n3; pass-time 1 n3; campaign n3; settle n1", "up-to-date")
    assert stage.harm.startswith("n1 told its client that x was written, but the leader n3 lacks that entry")


def test_after_the_harm_undo_lets_the_play_go_on():
    stage, _ = play(stories()["one-vote"], "one-vote")
    with pytest.raises(WrongStep, match="undo"):
        stage.play("settle")
    stage.play("undo")
    assert stage.harm is None
    assert stage.play("deliver n3->n2")[-1].startswith("Harm: ")


def test_undo_restores_nodes_messages_clients_and_chance():
    start, rest = "campaign n1; settle; propose n1 x; ", "settle; crash n1; pass-time 40; log"
    undone, told = play(start + "partition n1; pass-time 30; log; crash n1; undo; undo 2; " + rest)
    straight, expected = play(start + rest)
    assert table_of(undone.cluster) == table_of(straight.cluster)
    assert told.endswith(expected.rpartition("3.2:x commit 2\n")[2])


@pytest.mark.parametrize("step", ["undo", "partition", "partition n1 n2 n3", "deliver n1->", "drop n1->n9", "help x", "heal n1"])
def test_a_wrong_step_is_refused(step):
    with pytest.raises(WrongStep):
        Stage().play(step)


def test_a_step_for_a_link_leaves_the_other_messages():
    stage, _ = play("campaign n1; campaign n2; drop n1->n3; deliver n2 -> n3")
    assert [(each.sender, each.to) for each in stage.cluster.wire] == [("n1", "n2"), ("n2", "n1"), ("n3", "n2")]


def test_a_partition_has_two_working_sides_until_it_heals():
    stage, told = play(FIVE + "campaign n1; settle; partition n1 n2; propose n1 x; deliver; pass-time 5")
    assert logs(stage) == ["122", "122", "12", "12", "12"]
    assert "tells its client" not in told
    stage.play("heal")
    assert "  n1 tells its client: x is written" in stage.play("pass-time 3")


def test_a_campaign_does_not_wait_until_the_voters_miss_their_leader():
    assert "n2 leader term 3" in play("campaign n1; settle; crash n1; campaign n2; settle")[1]


def test_the_first_election_of_a_new_cluster_is_not_split():
    assert "leader term 2" in play("pass-time 12")[1]


def test_a_timeout_sends_one_round_of_requests():
    assert len(play("timeout n1; drop; timeout n1")[0].cluster.wire) == 2


def test_all_voters_begin_in_the_highest_term():
    stage, _ = play("voters n1:1,6 n2:1,3 n3")
    assert {server.up.current_term for server in stage.cluster.servers.values()} == {6}


def test_a_node_that_keeps_an_old_entry_has_replaced_nothing():
    steps = """voters n1 n2 n3 n4 n5; campaign n1; settle; partition n1 n2; propose n1 x; settle; campaign n3; settle;
        campaign n4; deliver n4->n3 n4->n5; heal; deliver n3 -> n4 n5->n4; drop n4->n1; settle; pass-time 3"""
    stage = Stage(without="previous-entry")
    told = [line for step in steps.split(";") if not stage.harm for line in stage.play(step)]
    assert "Harm: n3 committed 3.3:noop, but n2 has applied 3.2:x at that index (State Machine Safety)" in told


def test_a_command_may_look_like_a_link():
    stage = Stage()
    for step in ("campaign n1", "settle", "propose n1 ->x"):
        told = stage.play(step)
    assert any("->x" in line for line in told)


TWO_WRITES = "campaign n1; settle; propose n1 x; propose n1 y; "


def test_without_terms_an_old_leader_is_not_given_the_term_of_its_follower():
    assert "n2 dropped its entry 3: the leader n1 has an entry 3 of term 2" in play(stories()["terms"], "terms")[1]


def test_a_heartbeat_is_one_message_for_each_follower():
    stage, _ = play("campaign n1; settle")
    assert stage.play("heartbeat n1") == [f"  n1->{to} AppendEntries term 2 after 2.2 heartbeat commit 2" for to in ("n2", "n3")]


def test_only_a_leader_sends_heartbeats():
    with pytest.raises(WrongStep, match="n1 does not lead"):
        Stage().play("heartbeat n1")


@pytest.mark.parametrize(("between", "has_timed_out"), [("heartbeat n1; settle", False), ("settle", True)])
def test_a_heartbeat_resets_the_election_timer(between, has_timed_out):
    _, told = play(f"campaign n1; settle; tick n2 8; {between}; tick n2 8")
    assert ("n2 is a pre-candidate" in told) == has_timed_out


def test_reorder_delivers_the_newest_message_first():
    stage, told = play(TWO_WRITES + "reorder n1->n2")
    assert told.endswith("n2->n1 AppendEntriesResponse term 2 refused 3: its log ends at 2")
    assert "3.2:x" in stage.play("deliver n1->n2")[0]
    stage.play("settle")
    assert logs(stage) == ["1222"] * 3


def test_a_duplicate_arrives_again_and_is_saved_once():
    stage, told = play(TWO_WRITES + "duplicate n1->n2")
    assert "n2 saves term 2 vote n1 4.2:y" in told
    again = "\n".join(stage.play("deliver n1->n2"))
    assert again.count("n1->n2 AppendEntries ") == 2
    assert "saves" not in again


@pytest.mark.parametrize("verb", ["reorder", "duplicate"])
def test_reorder_and_duplicate_need_a_link_with_messages(verb):
    assert Stage().play(f"{verb} n1->n2") == ["empty: no message waits on n1->n2"]
    with pytest.raises(WrongStep, match="such as n1->n2"):
        Stage().play(f"{verb} n1")


@pytest.mark.parametrize(
    ("typed", "step"),
    [("> campaign n1", "campaign n1"), ("partition n2, n3", "partition n2 n3"), ("deliver n3→n2", "deliver n3->n2")],
)
def test_a_step_as_people_type_it(typed, step):
    stage, told = play(f"campaign n3; {typed}")
    assert stage.played[-1] == step
    assert told == play(f"campaign n3; {step}")[1]
