"""The dashboard's lists of locks, elections and running jobs."""

import pytest

from tests.support.dashboard_steps import hold_lock

pytestmark = pytest.mark.long


@pytest.mark.parametrize("selector", ["th", "td div", "li"])
def test_a_selection_in_a_lock_stays_while_other_locks_come_and_go(node, tab, selector):
    hold_lock(node, "deploy/once")
    hold_lock(node, "deploy/once")
    tab.page.click("#to-locks")
    tab.page.locator(f"#lock-list {selector}").select_text()
    selected = tab.page.evaluate("getSelection().toString()")
    assert selected
    other_key = hold_lock(node, "another")
    tab.wait_for("#lock-list", "another")
    node.ask("DELETE", f"/v1/kv/{other_key}")
    tab.page.wait_for_selector("#lock-list:not(:has-text('another'))")
    assert selected == tab.page.evaluate("getSelection().toString()")
