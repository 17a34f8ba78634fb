"""Random steps of `hraft study` do no harm with all rules, and find harm without one."""

import pytest

from hraft.study.rules import RULES
from tests.support.study_steps import play_at_random

pytestmark = pytest.mark.long


def test_20_000_steps_do_no_harm_with_all_rules():
    """The cluster checks Raft's properties after each event, and raises."""
    stages = [play_at_random(seed, 200) for seed in range(100)]
    assert sum(len(stage.clients.confirmed) for stage in stages) > 100


@pytest.mark.parametrize("rule", RULES)
def test_without_a_rule_random_steps_end_in_harm_or_go_on(rule):
    harms = [play_at_random(seed, 150, rule).harm for seed in range(60)]
    assert all(harm.endswith(("Safety)", "Completeness)")) for harm in harms if harm)
    if rule in ("terms", "one-vote", "up-to-date"):  # The others need rarer orders of events.
        assert any(harms)
