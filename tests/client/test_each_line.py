"""A blocking program can be interrupted or closed at any line of hraft."""

from contextlib import closing

import pytest

from tests.support.interruptions import EVENTS, RECIPES, InterruptionEnvironment, check_interruptions_at_lines

pytestmark = pytest.mark.long


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("event", EVENTS)
@pytest.mark.parametrize("recipe", RECIPES)
def test_each_line(cluster, monkeypatch, record_property, recipe, event):
    with closing(InterruptionEnvironment(cluster, monkeypatch)) as surroundings:
        runs_count = check_interruptions_at_lines(surroundings, recipe, event)
    record_property("runs_count", runs_count)
    assert runs_count > 10
