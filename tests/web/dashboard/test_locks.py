"""The dashboard's lists of locks, elections and running jobs."""

import msgspec
import pytest

from hraft.lock_keys import LockHolder
from tests.support.browser import DashboardTab
from tests.support.dashboard_steps import answer, hold_lock, put, stored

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


def join(node, prefix, holder):
    """Add a client to the queue of a lock or an election, and return its key."""
    lease = node.ask("POST", "/v1/leases", {"ttl": 600}).json()["id"]
    key = f"{prefix}{lease:016x}"
    put(node, f"{key}?lease={lease}", msgspec.json.encode(holder))
    return key


@pytest.mark.parametrize("since_seconds", [1803892360.9, 0, 1e300])
def test_a_running_job_is_described_as_by_the_command(browser, node, since_seconds):
    holder = LockHolder("web1", "ada", "migrate", 4711, since_seconds, "release-42")
    join(node, "migration/once/lock-", holder)
    phone = {"width": 390, "height": 768}
    tab = DashboardTab(browser, node.http_address, fragment="#locks", viewport=phone, timezone_id="Asia/Tokyo")
    assert str(holder) == tab.text("#job-list td[data-label='Running now']")
    assert 390 == tab.page.evaluate("document.documentElement.scrollWidth")


def test_an_election_lists_its_leader_and_passes_to_the_next_candidate(cluster, node, tab):
    leader_key = join(node, "scheduler/leader-", LockHolder("web1", "ada", "beat", 1))
    join(node, "scheduler/leader-", LockHolder("web2", "ada", "beat", 2))
    tab.page.click("#to-locks")
    assert "scheduler election" == tab.text("#lock-list th")
    assert "ada on web1" in tab.text("#lock-list td[data-label='Held by']")
    assert "ada on web2 (process 2)" == tab.text("#lock-list li")
    tab.page.click("#lock-list button")
    answer(tab, "Take away the leadership of “scheduler” from ada on web1", True)
    tab.wait_for("#lock-list td[data-label='Held by']", "ada on web2")
    assert stored(cluster, leader_key) is None
