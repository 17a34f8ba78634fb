"""The dashboard works with the keyboard alone."""

import pytest

from tests.support.browser import DashboardTab
from tests.support.dashboard_steps import hold_lock, put, stored

pytestmark = pytest.mark.long

#: More presses of Tab than the page has controls.
PRESSES_COUNT = 50


def has_focus(tab, selector):
    return tab.page.locator(selector).first.evaluate("element => element === document.activeElement")


def activate(tab, selector):
    """Press Tab until the element has the focus, and then Enter."""
    tab.page.wait_for_selector(selector)
    for _ in range(PRESSES_COUNT):
        if has_focus(tab, selector):
            tab.page.keyboard.press("Enter")
            return
        tab.page.keyboard.press("Tab")
    pytest.fail(f"Tab does not reach {selector}")


def test_flags_keys_and_locks_can_be_changed_without_a_mouse(cluster, browser, node):
    flag = "web/flags/checkout"
    flag_button = f"#key-list button:text-is('{flag}')"
    put(node, flag, b"on")
    lock_key = hold_lock(node, "deploy")
    tab = DashboardTab(browser, node.http_address)
    keyboard = tab.page.keyboard
    tab.wait_for("#state", "Healthy")

    activate(tab, "#to-keys")
    activate(tab, "#find-flags")
    activate(tab, flag_button)
    tab.page.wait_for_selector("[value=on]:focus")
    keyboard.press("ArrowUp")
    activate(tab, "#value-save")
    tab.wait_for("#key-list", "○ off")
    assert has_focus(tab, flag_button)

    keyboard.press("Enter")
    activate(tab, "#value-history .change button")
    activate(tab, "#value-save")
    tab.wait_for("#key-list", "● on")

    activate(tab, "#new-key")
    keyboard.type("colour\nred")
    activate(tab, "#value-save")
    tab.wait_for("#status", "Saved: colour")
    activate(tab, "#breadcrumbs a")
    activate(tab, "#key-list button:text-is('colour')")
    activate(tab, "#value-delete")
    activate(tab, "#question-yes")
    tab.wait_for("#status", "Deleted: colour")
    assert stored(cluster, "colour") is None

    activate(tab, "#to-locks")
    activate(tab, "#lease-list button")
    tab.wait_for("#lease-list", "remaining")
    activate(tab, "#lock-list button")
    activate(tab, "#question-yes")
    tab.wait_for("#locks-note", "No client holds a lock")
    assert stored(cluster, lock_key) is None
    assert [] == tab.complaints
