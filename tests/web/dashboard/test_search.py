"""The dashboard's search, and its lists of flags and jobs."""

import json
import signal

import pytest

from hraft.web.store.sizes import PAGE_KEYS_COUNT
from tests.support.browser import DashboardTab
from tests.support.dashboard_steps import EVIL, answer, hold_lock, listed, put, save, search

pytestmark = pytest.mark.long


def rows_of_jobs(tab):
    return [row.split("\t") for row in tab.page.locator("#job-list tr").all_inner_texts()]


@pytest.mark.parametrize("width", [1366, 390])
def test_a_link_to_a_folder_shows_its_keys_on_the_first_screen(browser, node, width):
    put(node, "web/settings/db", b"1")
    tab = DashboardTab(browser, node.http_address, fragment="#prefix=web/settings/", viewport={"width": width, "height": 768})
    assert tab.page.wait_for_selector("#key-list button:text-is('db')").bounding_box()["y"] < 400
    assert width == tab.page.evaluate("document.documentElement.scrollWidth")
    assert ["All keys", "web/", "settings/"] == tab.page.locator("#breadcrumbs a").all_text_contents()


@pytest.mark.parametrize("link", ["#to-keys", "#to-locks"])
def test_the_state_gets_a_card_only_if_something_is_wrong(node, tab, link):
    tab.page.click(link)
    tab.page.wait_for_selector("#brief-state.good")
    assert tab.page.is_hidden("#cluster")
    node.kill()
    tab.page.wait_for_selector("#disconnected")
    assert tab.page.is_hidden("#brief-state")


def test_a_search_covers_the_open_folder_and_offers_all_folders(node, tab):
    node.ask("POST", "/key", {f"shop/a/{EVIL}": EVIL, f"web/b/{EVIL}": "", "web/other": EVIL})
    tab.page.click("#key-list button:text-is('web/')")
    search(tab, EVIL.upper())
    tab.wait_for("#keys-note", "1 match among 2 keys")
    assert [f"b/{EVIL}"] == listed(tab)
    tab.page.click("#search-all")
    tab.page.reload()
    tab.wait_for("#keys-note", "2 matches among 3 keys")
    assert [f"shop/a/{EVIL}", f"web/b/{EVIL}"] == listed(tab)


def test_the_flags_of_all_folders_are_listed_and_follow_changes(node, tab):
    node.ask("POST", "/key", {"shop/flags/a": "on", "web/flags/b": "10%", "web/settings/c": "on"})
    tab.page.click("#key-list button:text-is('web/')")
    tab.page.click("#find-flags")
    tab.wait_for("#keys-note", "2 matches")
    assert ["shop/flags/a", "web/flags/b"] == listed(tab)
    put(node, "web/flags/b", b"25%")
    tab.wait_for("#key-list", "25%")


@pytest.mark.parametrize("status", [None, 429, 503])
def test_a_search_is_retried_after_a_temporary_failure(node, tab, status):
    failed_requests = []

    def fail(route):
        failed_requests.append(route.request)
        if status is None:
            route.abort()
        else:
            route.fulfill(status=status, json={"detail": "try again"})

    put(node, "web/needle", b"")
    tab.page.route("**/v1/browse?*contains=*", fail, times=1)
    search(tab, "needle")
    tab.wait_for("#keys-note", "1 match")
    assert 1 == len(failed_requests)


def test_a_long_search_shows_its_progress_and_is_not_repeated(node, tab):
    for start in range(0, 2 * PAGE_KEYS_COUNT, 1000):
        node.ask("POST", "/key", {f"k/{number:06}": "" for number in range(start, start + 1000)})
    put(node, "z/needle", b"")
    progress = []

    def note_progress(route):
        progress.append(tab.text("#keys-note"))
        route.continue_()

    tab.page.route("**/v1/browse?*contains=*", note_progress)
    search(tab, "needle")
    tab.wait_for("#keys-note", "1 match among 20,001 keys. Keys that are new since")
    for count in ("20,002", "20,003"):
        put(node, count, b"")
        tab.wait_for("#keys-count", count)
    assert ["Searching…", "Searching… 49 %", "Searching… 99 %"] == progress


def test_jobs_are_listed_with_their_period_and_their_holder(node, tab):
    node.ask("POST", "/key", {f"{EVIL}/once": "2027-01-02", "backup/once": "release-4", "retry/once": "true"})
    hold_lock(node, "backup/once")
    hold_lock(node, "new/once")
    tab.page.click("#to-locks")
    tab.wait_for("#jobs-note", "A failed run leaves no record")
    tab.wait_for("#lock-list", "running job")
    holder = f"ada on {EVIL}: backup (process 7)"
    assert [[EVIL, "2027-01-02", "no"], ["backup", "release-4", holder], ["new", "none", holder]] == rows_of_jobs(tab)
    tab.page.click("#job-list a:text-is('backup')")
    tab.wait_for_value("#value-text", "release-4")


def test_a_job_in_a_large_store_shows_its_success_without_a_refresh(node, tab):
    for start in range(0, PAGE_KEYS_COUNT + 2000, 1000):
        node.ask("POST", "/key", {f"data/{number}": "" for number in range(start, start + 1000)})
    node.ask("POST", "/key", {"backup/once": "2027-01-05", "quick/once": "release-1"})
    locks = [hold_lock(node, "backup/once"), hold_lock(node, "first/once")]
    tab.page.click("#to-locks")
    tab.wait_for("#jobs-note", "2 jobs")
    tab.wait_for("#job-list", "first")
    node.ask("POST", "/key", {"backup/once": "2027-01-06", "first/once": "release-1", "quick/once": "release-2"})
    for key in locks:
        node.ask("DELETE", f"/v1/kv/{key}")
    tab.page.wait_for_selector("#job-list:not(:has-text('ada'))")
    assert [["backup", "2027-01-06", "no"], ["first", "release-1", "no"], ["quick", "release-2", "no"]] == rows_of_jobs(tab)
    assert "may be missing until you refresh" in tab.text("#jobs-note")


@pytest.mark.parametrize("width", [1366, 390])
def test_the_waiters_of_a_lock_are_named_in_their_order(node, tab, width):
    tab.page.set_viewport_size({"width": width, "height": 768})
    # The leases are granted in the opposite order, so the order of the keys is not that of the queue.
    leases = [node.ask("POST", "/v1/leases", {"ttl": 600}).json()["id"] for _ in range(13)]
    for number, lease in enumerate(reversed(leases)):
        put(
            node,
            f"deploy/lock-{lease:016x}?lease={lease}",
            {"host": EVIL, "user": "ada", "process_id": number, "description": "build"},
        )
    tab.page.click("#to-locks")
    tab.wait_for("#lock-list", "and 2 more")
    expected = [f"ada on {EVIL} (process {number}): build" for number in range(1, 11)]
    assert expected == tab.page.locator("#lock-list li").all_text_contents()
    assert width == tab.page.evaluate("document.documentElement.scrollWidth")
    tab.picture(f"waiters-{width}")
    tab.page.click("#lock-list button")
    answer(tab, f"Next in line is {expected[0]}.", True)
    tab.wait_for("#lock-list td[data-label='Held by']", "process 1")


def test_an_opened_lease_follows_its_keys(node, tab):
    lease = node.ask("POST", "/v1/leases", {"ttl": 600}).json()["id"]
    tab.page.click("#to-locks")
    tab.page.click("#lease-list button")
    tab.wait_for("#lease-list", "remaining")
    put(node, f"later?lease={lease}", b"")
    tab.wait_for("#lease-list", "later")
    tab.page.click("#lease-list button")
    assert "remaining" not in tab.text("#lease-list")


def test_a_job_beyond_the_listed_locks_is_not_called_idle(node, tab):
    put(node, "z/once", b"release-1")
    for name in (*range(200), "z/once"):
        hold_lock(node, name)
    tab.page.click("#to-locks")
    tab.wait_for("#locks-note", "The first 200 of 201")
    tab.wait_for("#jobs-note", "1 job")
    assert [["z", "release-1", "unknown"]] == rows_of_jobs(tab)


def test_all_of_many_jobs_can_be_listed(node, tab):
    node.ask("POST", "/key", {f"{number}/once": "release-1" for number in range(350)})
    tab.page.click("#to-locks")
    tab.wait_for("#jobs-note", "The first 200 jobs")
    tab.page.click("#jobs-more")
    tab.wait_for("#jobs-note", "350 jobs")
    assert 350 == len(rows_of_jobs(tab))


def test_each_flag_has_its_state_beside_its_name(node, tab):
    rules = {"metadata": {"owner": "x" * 200}, "state": "ENABLED", "variants": {"on": True}, "defaultVariant": "on"}
    states = {
        "on": "● on",
        " YES\n": "● on",
        "false": "○ off",
        "1": "● on (1)",
        "0%": "○ 0%",
        "5%": "◐ 5%",
        "100%": "● 100%",
        "5": "not a switch",
        EVIL: "not a switch",
        "on" + " " * 200 + "and off": "not a switch",
        json.dumps(rules, sort_keys=True): "definition",
        json.dumps(rules): "definition",
    }
    node.ask("POST", "/key", {f"web/flags/{number:02}": value for number, value in enumerate(states)})
    put(node, "web/flags/expiring?ttl=600", b"off")
    put(node, "web/myflags/other", b"on")
    tab.page.click("#find-flags")
    tab.wait_for("#keys-note", "14 matches")
    assert [*states.values(), "○ off", ""] == tab.page.locator("#key-list .flag-state").all_text_contents()


@pytest.mark.parametrize("width", [1366, 390])
def test_a_value_is_close_to_its_name(node, tab, width):
    tab.page.set_viewport_size({"width": width, "height": 768})
    put(node, "colour", b"x" * 500)
    name = tab.page.wait_for_selector("#key-list button").bounding_box()
    value = tab.page.locator("#key-list td.mono").bounding_box()
    assert value["x"] - (name["x"] + name["width"]) < 50
    assert width == tab.page.evaluate("document.documentElement.scrollWidth")


def test_an_empty_list_of_flags_names_their_folder(tab):
    tab.page.click("#find-flags")
    tab.wait_for("#keys-note", "a folder named “flags/”")


def test_an_empty_list_of_jobs_does_not_explain_periods(tab):
    tab.page.click("#to-locks")
    tab.wait_for("#jobs-note", "0 jobs")
    assert "0 jobs with a completed period." == tab.text("#jobs-note")


def test_a_cut_period_ends_with_an_ellipsis(node, tab):
    put(node, "backup/once", b"release-1" + b"x" * 100)
    tab.page.click("#to-locks")
    tab.wait_for("#job-list", "x…")


def test_the_next_page_starts_at_its_top(node, tab):
    node.ask("POST", "/key", {f"{number:03}": "" for number in range(250)})
    tab.page.click("#next-page")
    tab.wait_for("#key-list", "199")
    assert 0 == tab.page.evaluate("scrollY")


@pytest.mark.parametrize("times_count", [1, 3])
def test_back_leaves_the_folder_and_does_not_reopen_a_closed_key(node, tab, times_count):
    put(node, "web/a", b"1")
    tab.page.click("#key-list button:text-is('web/')")
    for _ in range(times_count):
        tab.page.click("#key-list button:text-is('a')")
        tab.wait_for_value("#value-text", "1")
        save(tab)
    tab.page.click("#breadcrumbs a:text-is('web/')")
    assert tab.page.url.endswith("#prefix=web/")
    tab.page.go_back()
    tab.page.wait_for_url("**/#keys")
    tab.wait_for("#key-list", "web/")
    assert tab.page.is_hidden("#value")


def test_a_refused_reload_of_a_search_is_not_repeated(node, tab):
    refused = []

    def refuse(route):
        refused.append(route.request)
        route.fulfill(status=400, json={"detail": "refused"})

    search(tab, "needle")
    tab.wait_for("#keys-note", "0 matches")
    tab.page.route("**/v1/browse?*contains=*", refuse)
    put(node, "1", b"")
    tab.wait_for("#keys-note", "refused")
    for count in ("2", "3"):
        put(node, count, b"")
        tab.wait_for("#keys-count", count)
    assert 1 == len(refused)


def test_the_lease_of_an_expiring_key_names_that_key_in_line_with_its_id(node, tab):
    node.ask("POST", "/v1/txn", {"then": [{"put": {"key": EVIL, "value": "1", "ttl": 600}}]})
    tab.page.click("#to-locks")
    tab.wait_for("#lease-list", EVIL)
    script = """(element) => {
        const range = document.createRange();
        range.selectNodeContents(element);
        return range.getBoundingClientRect().top;
    }"""
    top_of_id = tab.page.locator("#lease-list button").evaluate(script)
    top_of_lifetime = tab.page.locator("#lease-list td").first.evaluate(script)
    assert abs(top_of_id - top_of_lifetime) <= 1


def test_the_notice_after_taking_a_lock_away_names_the_process(node, tab):
    hold_lock(node, "db")
    tab.page.click("#to-locks")
    tab.page.click("#lock-list button")
    answer(tab, "Take away", True)
    tab.wait_for("#status", "(process 7) has ended")


def test_a_node_that_hangs_is_noticed_after_the_clock_is_set_back(node, tab):
    tab.page.evaluate("() => { const { now } = Date; Date.now = () => now() - 3_600_000 }")
    node.send_signal(signal.SIGSTOP)
    tab.wait_for("#disconnected", "No data from this node")
    node.send_signal(signal.SIGCONT)
