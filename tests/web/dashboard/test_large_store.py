"""In a store that takes several requests to search, no list of the dashboard shows an old value as the current one."""

from itertools import batched

import pytest

from hraft import limits
from hraft.web.store.sizes import PAGE_KEYS_COUNT
from tests.support.dashboard_steps import hold_lock, listed, put, save, search

pytestmark = pytest.mark.long

KEYS_COUNT = PAGE_KEYS_COUNT + 2000
FLAG = "web/flags/checkout"


@pytest.fixture
def node(node):
    for numbers in batched(range(KEYS_COUNT), 1000, strict=True):
        node.ask("POST", "/key", {f"data/{number:05}": "old" for number in numbers})
    return node


def refuse(route):
    route.fulfill(status=503, json={"detail": "try again"})


def list_flags(node, tab):
    put(node, FLAG, b"on")
    tab.page.click("#find-flags")
    tab.wait_for("#key-list", "● on")


@pytest.mark.parametrize("is_away", [False, True])
def test_a_flag_that_was_switched_off_is_listed_as_off_without_another_search(node, tab, is_away):
    list_flags(node, tab)
    searches = []
    tab.page.on("request", lambda request: "contains=" in request.url and searches.append(request.url))
    if is_away:
        tab.page.click("#to-overview")
    put(node, FLAG, b"off")
    if is_away:
        tab.page.click("#to-keys")
    tab.wait_for("#key-list", "○ off")
    assert [] == searches
    assert "may be missing until you search again" in tab.text("#keys-note")


def test_a_found_key_leaves_the_list_while_it_is_deleted(node, tab):
    list_flags(node, tab)
    node.ask("DELETE", f"/v1/kv/{FLAG}")
    tab.wait_for("#keys-note", "No flags")
    assert [] == listed(tab)
    put(node, FLAG, b"5%")
    tab.wait_for("#key-list", "◐ 5%")


def test_a_changed_match_looks_as_it_does_after_a_new_search(node, tab):
    values = {
        "needle/%ff": b"binary name",
        "needle/binary": b"\xff" * 200,
        "needle/cut": "\ufeff".encode() + "é".encode() * 200,
        "needle/empty": b"",
        "needle/large": b"x" * (limits.BATCH_RESPONSE_BYTES + 1),
        # Together, these names are too long for one batch.
        **{f"needle/{number:02}{'n' * 1000}": b"long name" for number in range(20)},
    }
    for key in values:
        put(node, key, b"old")
    search(tab, "needle")
    tab.wait_for("#keys-note", "25 matches")
    for key, value in values.items():
        put(node, key, value)
    tab.page.wait_for_selector("#key-list:not(:has-text('old'))", state="attached")
    reloaded = tab.text("#key-list")
    tab.page.reload()
    tab.wait_for("#keys-note", "25 matches")
    assert tab.text("#key-list") == reloaded


def test_a_saved_flag_is_listed_with_its_new_state_before_the_search_has_ended(node, tab):
    list_flags(node, tab)
    tab.page.route("**/v1/browse?*contains=*", lambda route: None)
    tab.page.click("#key-list button")
    tab.page.check("[value=off]")
    with tab.page.expect_request("**/v1/browse?*contains=*"):
        save(tab)
    assert "○ off" in tab.text("#key-list")


def test_a_long_search_does_not_show_the_previous_list(tab):
    tab.wait_for("#key-list", "data/")
    tab.page.route("**/v1/browse?*contains=*after=*", lambda route: None)
    search(tab, "needle")
    tab.wait_for("#keys-note", "%")
    assert [] == listed(tab)


@pytest.mark.parametrize("fragment", ["search=flags/", "prefix=web/flags/"])
def test_keys_that_cannot_be_read_again_are_not_listed(node, tab, fragment):
    put(node, FLAG, b"on")
    tab.page.evaluate("fragment => { location.hash = fragment }", fragment)
    tab.wait_for("#key-list", "● on")
    tab.page.route("**/v1/b*", refuse)
    put(node, FLAG, b"off")
    tab.wait_for("#keys-note", "try again")
    assert [] == listed(tab)
    tab.page.unroute("**/v1/b*")
    tab.wait_for("#key-list", "○ off")


def test_folders_and_later_pages_follow_changes(node, tab):
    put(node, "data/more", b"")
    tab.wait_for("#key-list", "12,001 keys")
    tab.page.click("#key-list button")
    tab.page.click("#next-page")
    tab.wait_for("#key-list", "00150")
    put(node, "data/00150", b"changed")
    tab.wait_for("#key-list", "changed")


def test_the_periods_of_jobs_are_read_before_the_search_when_the_page_is_opened_again(node, tab):
    put(node, "backup/once", b"release-1")
    tab.page.click("#to-locks")
    tab.wait_for("#job-list", "release-1")
    tab.page.click("#to-overview")
    put(node, "backup/once", b"release-2")
    put(node, "later", b"")
    tab.wait_for("#keys-count", "12,002")
    tab.page.route("**/v1/browse?*contains=/once", lambda route: None)
    with tab.page.expect_request("**/v1/browse?*contains=/once"):
        tab.page.click("#to-locks")
    assert "release-2" in tab.text("#job-list")


@pytest.mark.parametrize(("path", "name"), [("dashboard/locks", "lock"), ("v1/leases", "lease")])
def test_locks_and_leases_that_cannot_be_read_again_are_not_listed(node, tab, path, name):
    hold_lock(node, "deploy")
    tab.page.click("#to-locks")
    tab.wait_for(f"#{name}-list", "deploy")
    tab.page.route(f"**/{path}?*", refuse)
    tab.wait_for(f"#{name}s-note", "try again")
    assert 0 == tab.page.locator(f"#{name}-list tr").count()
    tab.page.unroute(f"**/{path}?*")
    tab.wait_for(f"#{name}-list", "deploy")


def test_a_lease_names_the_key_that_has_taken_it_over(node, tab):
    lease = node.ask("PUT", "/v1/kv/first?ttl=600", b"").json()["lease"]
    tab.page.click("#to-locks")
    tab.wait_for("#lease-list", "first")
    rename = [{"put": {"key": "second", "value": "", "lease": lease}}, {"delete": {"key": "first"}}]
    node.ask("POST", "/v1/txn", {"then": rename})
    tab.wait_for("#lease-list", "second")


def test_the_latest_changes_warn_when_they_are_no_longer_the_latest(node, tab):
    put(node, FLAG, b"on")
    tab.page.click("#folder-history > summary")
    tab.wait_for("#folder-history", FLAG)
    assert tab.page.is_hidden("#folder-history .banner")
    put(node, FLAG, b"off")
    tab.page.wait_for_selector("#folder-history .banner:has-text('The store has changed')")
    tab.page.click("#folder-history-refresh")
    tab.wait_for("#folder-history li:first-child", "off")
    assert tab.page.is_hidden("#folder-history .banner")


def wait_for_page(tab, number):
    tab.wait_for("#key-list tr:first-child", f"{100 * (number - 1):05}")
    assert tab.text("#keys-note").startswith(f"Page {number} · ")


@pytest.mark.parametrize("fragment", ["prefix=data/", "search=data"])
def test_the_address_holds_the_page_and_there_is_a_way_back(tab, fragment):
    tab.page.evaluate("fragment => { location.hash = fragment }", fragment)
    for number in (2, 3):
        tab.page.click("#next-page")
        wait_for_page(tab, number)
    assert tab.page.url.endswith(f"#{fragment}&page=3")
    tab.page.reload()
    wait_for_page(tab, 3)
    tab.page.click("#previous-page")
    wait_for_page(tab, 2)
    tab.page.go_back()
    wait_for_page(tab, 3)
    tab.page.click("#first-page")
    wait_for_page(tab, 1)
    assert tab.page.is_disabled("#previous-page")


def test_a_link_beyond_the_last_page_shows_the_last_page(tab):
    tab.page.evaluate("location.hash = 'prefix=data/&page=999'")
    wait_for_page(tab, 120)
    assert tab.page.is_disabled("#next-page")
