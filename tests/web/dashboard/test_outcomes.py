"""What the dashboard says about a change agrees with the store, also if the response is lost or late."""

import signal
from functools import partial

import pytest

from tests.support.browser import DashboardTab
from tests.support.dashboard_steps import answer, edit, hold_lock, put, save, stored
from tests.support.proxies import needs_nginx, nginx
from tests.support.tcp_proxy import TcpProxy

pytestmark = pytest.mark.long

WRITE = b"POST /v1/txn"
UNCHANGED, UNKNOWN = "Nothing was changed", "may have been made"
ACTIONS = ["save", "create", "delete", "take away"]


@pytest.fixture
def link(node):
    proxy = TcpProxy()
    proxy.serve(node.http_port)
    yield proxy
    proxy.refuse()


def prepare(tab, node, action):
    """Return a function that makes the change, the key, and the key's value afterwards."""

    def confirm(button):
        tab.page.click(button)
        tab.page.click("#question-yes")

    tab.wait_for("#state", "Healthy")
    if action == "take away":
        key = hold_lock(node, "nightly")
        tab.page.click("#to-locks")
        return lambda: confirm("#lock-list button"), key, None
    if action == "create":
        tab.page.click("#to-keys")
        tab.page.click("#new-key")
        tab.page.fill("#value-key", "a")
    else:
        edit(tab, node, "a", b"old")
    if action == "delete":
        return lambda: confirm("#value-delete"), "a", None
    tab.page.fill("#value-text", "new")
    return lambda: tab.page.click("#value-save"), "a", "new"


def repeat_from_notice(tab):
    tab.page.click("#failures button:text-is('Repeat')")
    tab.page.click("#question-yes")


def revision_of(node):
    return node.ask("GET", "/v1/status").json()["revision"]


@pytest.mark.parametrize("action", ACTIONS)
def test_a_change_that_the_browser_sends_twice_counts_as_done(cluster, browser, node, link, action):
    tab = DashboardTab(browser, f"127.0.0.1:{link.port}")
    change, key, value = prepare(tab, node, action)
    link.fatal_request = WRITE
    with tab.page.expect_response("**/v1/txn") as response:
        change()
    assert not response.value.json()["succeeded"], "this is the response to the second copy"
    tab.wait_for("#status", "✓")
    assert value == stored(cluster, key)


@needs_nginx
@pytest.mark.parametrize("action", ACTIONS)
def test_the_error_of_a_proxy_leaves_the_outcome_open(cluster, browser, node, link, action):
    location = f"proxy_pass http://127.0.0.1:{link.port}/; proxy_set_header Host $http_host;"
    with nginx(cluster, f"server {{ listen {{address}}; location /hraft/ {{ {location} }} }}") as proxy:
        tab = DashboardTab(browser, f"{proxy.address}/hraft")
        change, key, value = prepare(tab, node, action)
        link.fatal_request = WRITE
        change()
        tab.wait_for("#failures" if action == "take away" else "#value-problem", f"502. Your change {UNKNOWN}")
        assert value == stored(cluster, key)
        if action == "take away":
            hold_lock(node, "nightly")  # The repetition must spare the next holder.
            change = partial(repeat_from_notice, tab)
        revision = revision_of(node)
        change()
        tab.wait_for("#status", "✓")
        assert revision == revision_of(node)


@pytest.mark.parametrize("action", ["save", "take away"])
def test_a_refusal_is_certain_only_before_the_first_uncertain_attempt(node, tab, action):
    change, _, _ = prepare(tab, node, action)
    for detail, status, outcome, expected in (
        ("First", 503, "not done", UNCHANGED),
        ("Second", 413, None, UNCHANGED),
        ("Third", 413, "unknown", f"Your change {UNKNOWN}"),
        ("Fourth", 503, "not done", f"Your change {UNKNOWN}"),
    ):
        response = {"status": status, "json": {"detail": detail, "outcome": outcome}}
        tab.page.route("**/v1/txn", lambda route, _, response=response: route.fulfill(**response))
        change()
        tab.wait_for("#failures" if action == "take away" else "#value-problem", f"{detail}. {expected}")
        is_repeatable = action == "take away" and expected != UNCHANGED
        assert is_repeatable == tab.page.is_visible("#failures button:text-is('Repeat')")


@pytest.mark.parametrize("action", ["save", "take away"])
@pytest.mark.parametrize("is_readable", [True, False])
def test_the_refusal_of_a_second_copy_does_not_deny_the_first(node, tab, action, is_readable):
    def execute_and_refuse(route):
        assert route.fetch().json()["succeeded"]
        if not is_readable:
            node.kill()
        route.fulfill(status=503, json={"detail": "no leader", "outcome": "not done"})

    change, _, _ = prepare(tab, node, action)
    tab.page.route("**/v1/txn", execute_and_refuse)
    change()
    if is_readable:
        tab.wait_for("#status", "✓")
    else:
        tab.wait_for("body", UNKNOWN)


def test_a_cluster_without_a_leader_has_certainly_changed_nothing(cluster, browser):
    leader, follower = cluster.start(2)
    tab = DashboardTab(browser, follower.http_address)
    change, _, _ = prepare(tab, follower, "save")
    leader.kill()
    tab.wait_for("#state", "No leader")
    change()
    tab.wait_for("#value-problem", UNCHANGED)


def test_a_save_that_has_timed_out_happens_at_most_once(node, tab):
    change, _, _ = prepare(tab, node, "save")
    node.send_signal(signal.SIGSTOP)
    change()
    tab.wait_for("#value-problem", UNKNOWN)
    node.send_signal(signal.SIGCONT)
    save(tab)
    record = node.ask("GET", "/v1/kv/a").json()
    assert "new" == record["value"]
    assert 2 == record["version"]


def test_a_conflict_does_not_deny_a_write_that_was_overwritten(node, tab):
    def send_twice(route):
        assert route.fetch().json()["succeeded"]
        put(node, "a", b"theirs")
        route.continue_()

    change, _, _ = prepare(tab, node, "save")
    tab.page.route("**/v1/txn", send_twice)
    change()
    tab.wait_for("#value-problem", "theirs")
    assert UNCHANGED not in tab.text("#value-problem")


def test_the_same_value_with_an_expiry_is_not_the_wanted_result(node, tab):
    change, _, _ = prepare(tab, node, "create")
    put(node, "a?ttl=600", b"new")
    change()
    tab.wait_for("#value-problem", "it expires")


def test_taking_a_lock_away_spares_a_holder_that_came_during_the_question(cluster, node, tab):
    lease = node.ask("POST", "/v1/leases", {"ttl": 600}).json()["id"]
    put(node, f"db/leader?lease={lease}", b"first")
    tab.page.click("#to-locks")
    tab.page.click("#lock-list button")
    node.ask("DELETE", "/v1/kv/db/leader")
    put(node, f"db/leader?lease={lease}", b"second")
    answer(tab, "Take away the leadership of “db”", True)
    tab.wait_for("#status", "has ended")
    assert "second" == stored(cluster, "db/leader")


@pytest.mark.parametrize(("theirs", "notice", "words"), [((), "#status", "Saved: a"), ((b"theirs",), "#failures", "theirs")])
def test_a_late_response_becomes_a_notice_and_leaves_another_dialog_alone(node, tab, theirs, notice, words):
    change, _, _ = prepare(tab, node, "save")
    held = []
    tab.page.route("**/v1/txn", lambda route: held.append(route))
    change()
    tab.page.click("#value-close")
    answer(tab, "does not cancel", True)
    edit(tab, node, "b", b"other")
    put(node, "a", *theirs)
    held[0].continue_()
    tab.wait_for(notice, words)
    assert tab.page.is_visible("#value")
    assert tab.page.is_hidden("#value-problem")
