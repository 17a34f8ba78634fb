"""The history of keys and folders on the dashboard, in a real browser."""

import base64
import json
import subprocess
import sys

import pytest

from hraft.checkpoints import is_checkpoint
from tests.support.browser import DashboardTab
from tests.support.dashboard_steps import EVIL, put, search, stored

pytestmark = pytest.mark.long

RESTORE = "#value-history button:text-is('Restore old')"
LATEST_CHANGES = "#folder-history > summary"


@pytest.fixture
def tab(tab):
    yield tab
    assert [] == tab.complaints


def open_history(tab, key):
    tab.page.evaluate("key => { location.hash = `key=${key}` }", key)
    tab.page.wait_for_selector(f"#value-title:text-is('{key}')")
    tab.wait_for("#value-history", "reaches back")


def save(tab, button="#value-save"):
    tab.page.click(button)
    tab.page.wait_for_selector("#value", state="hidden")
    tab.page.wait_for_url(lambda url: "key=" not in url)


def test_a_restored_value_is_saved_byte_for_byte(node, tab):
    for number, (old, new) in enumerate([(b"a\r\nb\nc\r", b"a\nb"), (b"a\nb", b"a\r\nb"), (b"\xff\0", b"x"), (b"", b"\xff")]):
        put(node, f"k{number}", old, new)
        open_history(tab, f"k{number}")
        tab.page.click(RESTORE)
        save(tab)
        record = node.ask("GET", f"/v1/kv/k{number}").json()
        assert old == (record["value"].encode() if "value" in record else base64.b64decode(record["value_base64"]))


def test_a_second_press_of_enter_does_not_save_the_old_value(node, tab):
    put(node, "colour", b"red", b"green")
    open_history(tab, "colour")
    tab.page.press(RESTORE, "Enter")
    tab.wait_for_value("#value-text", "red")
    tab.page.keyboard.press("Enter")
    assert tab.page.is_visible("#value-restored")
    assert "" == tab.text("#value-busy")
    assert "green" == node.get("colour")


def test_restoring_overwrites_neither_unsaved_edits_nor_a_concurrent_change(cluster, node, tab):
    put(node, "colour", b"red", b"green")
    open_history(tab, "colour")
    tab.page.fill("#value-text", "typed")
    for answer, expected in (("no", "typed"), ("yes", "red")):
        tab.page.click(RESTORE)
        tab.page.click(f"#question-{answer}")
        tab.wait_for_value("#value-text", expected)
    assert "green" == stored(cluster, "colour")
    put(node, "colour", b"blue")
    tab.page.click("#value-save")
    tab.wait_for("#value-history", "blue")
    assert "blue" == stored(cluster, "colour")
    save(tab, "#value-overwrite")
    assert "red" == stored(cluster, "colour")


@pytest.mark.parametrize(("key", "prefix"), [("web/settings/page_size", "web/settings/"), ("web/a;b/c", "PREFIX")])
def test_the_advised_prefix_is_the_folder_of_the_key_unless_that_needs_quotes(node, tab, key, prefix):
    put(node, key, b"50")
    open_history(tab, key)
    assert f"--prefix {prefix} --enable" in tab.text("#value-history")


def test_a_deleted_key_is_restored_from_behind_a_large_revision(cluster, node, tab):
    put(node, "web/gone", EVIL.encode())
    node.ask("DELETE", "/v1/kv/web/gone")
    puts = [{"put": {"key": f"web/many/{number}", "value": "x"}} for number in range(120)]
    node.ask("POST", "/v1/txn", json.dumps({"then": puts}).encode())
    tab.page.click("#key-list button:text-is('web/')")
    tab.page.click(LATEST_CHANGES)
    tab.wait_for("#folder-history", "hraft history --prefix web/ --enable")
    tab.page.click("#folder-history :text-is('Older changes')")
    tab.wait_for("#folder-history", EVIL)
    assert "At least 50 keys" == tab.text("#folder-history li details")
    tab.picture("folder-history")
    tab.page.click("#folder-history button:text-is('web/gone')")
    tab.page.click(RESTORE)
    save(tab)
    assert EVIL == stored(cluster, "web/gone")


def test_only_checkpoints_have_no_restore_button(node, tab):
    run = b'{"last_run_at": "2027", "total_run_count": 1, "enable_utc": true}'
    periods = [b"2027-03", b"release-4", b"0", b"23:59", b"yes", b"1\n"]
    values = {"a/runs/x": run, "a/runs/y": b"{}", "LIMITS:a": b"3", "LIMITS:b": b"many"}
    values |= {f"job{number}/once": period for number, period in enumerate(periods)}
    for key, value in values.items():
        put(node, key, value, b"other")
        open_history(tab, key)
        assert is_checkpoint(key.encode(), value) == tab.page.is_hidden(RESTORE), key


def test_a_late_history_is_not_shown_for_another_key(node, tab):
    put(node, "slow", b"late", b"later")
    held = []
    tab.page.route("**/v1/history?key=slow*", lambda route: held.append(route))
    with tab.page.expect_request("**/v1/history*"):
        tab.page.click("#key-list button")
    open_history(tab, "fast")
    with tab.page.expect_request_finished(lambda request: "key=slow" in request.url):
        held[0].continue_()
    put(node, "next", b"1")
    tab.wait_for("#key-list", "next")
    assert 0 == tab.page.locator("#value-history li").count()


def test_the_history_is_read_only_on_request(node, tab):
    reads = []
    tab.page.on("request", lambda request: "v1/history" in request.url and reads.append(request.url))
    tab.page.click(LATEST_CHANGES)
    tab.wait_for("#folder-history", "No changes")
    put(node, "colour", b"red")
    tab.wait_for("#key-list", "colour")
    tab.page.click("#folder-history-refresh")
    tab.wait_for("#folder-history", "colour")
    assert 2 == len(reads)


def test_a_limited_reader_sees_the_author_and_the_difference_but_cannot_restore(cluster, browser):
    users = cluster.folder / "users"
    for name, *options in (("ada", "--role", "admin"), ("web", "--role", "read", "--read", "web/")):
        command = [sys.executable, "-m", "hraft", "users", "add", str(users), name, *options]
        subprocess.run(command, input=b"correct horse\n", env=cluster.environment, check=True, capture_output=True)
    node = cluster.node("--auth", f"file:{users}").start().wait_until_started()
    ada = DashboardTab(browser, node.http_address, http_credentials={"username": "ada", "password": "correct horse"})
    ada.wait_for("#state", "Healthy")
    assert ada.context.request.put(f"http://{node.http_address}/v1/history?prefix=web/").ok
    for size in (20, 500):
        open_history(ada, "web/db")
        ada.page.fill("#value-text", json.dumps({"hosts": [f"db{number}.example.com" for number in range(12)], "pool": size}))
        save(ada)
    open_history(ada, "web/db")
    ada.page.click(RESTORE)
    ada.picture("history", whole=False)
    login = {"username": "web", "password": "correct horse"}
    reader = DashboardTab(browser, node.http_address, http_credentials=login, viewport={"width": 360, "height": 740})
    reader.wait_for("#user", "some keys")
    reader.page.click("#to-keys")
    reader.page.click(LATEST_CHANGES)
    reader.wait_for("#folder-history", "Open one of your prefixes")
    reader.page.click("#key-list button")
    reader.page.click("#folder-history button:text-is('web/db')")
    for text in ("by ada", '"pool": 20', '"pool": 500'):
        reader.wait_for("#value-history", text)
    assert "--enable" not in reader.text("#value-history")
    assert reader.page.is_hidden(RESTORE)
    assert 360 == reader.page.evaluate("document.documentElement.scrollWidth")


def test_a_busy_key_does_not_hide_the_other_keys_of_a_folder(node, tab):
    for number in range(60):
        put(node, f"web/setting{number}", b"x")
    put(node, "web/poll", *(b"%d" % number for number in range(120)))
    tab.page.click(LATEST_CHANGES)
    tab.wait_for("#folder-history", "117 more changes of web/poll")
    assert "hraft history --limit 120 web/poll" in tab.text("#folder-history")
    assert 50 == tab.page.locator("#folder-history li").count()
    tab.page.click("#folder-history :text-is('Older changes')")
    tab.wait_for("#folder-history", "web/setting0")
    assert 63 == tab.page.locator("#folder-history li").count()
    assert tab.page.is_hidden("#folder-history :text-is('Older changes')")
    open_history(tab, "web/poll")
    assert 50 == tab.page.locator("#value-history li").count()


def test_a_second_difference_is_announced_and_shown_on_request(node, tab):
    middle = "".join(map(str, range(100)))
    put(node, "db", *(f"{pool} {middle} {end}".encode() for pool, end in [(1, "before"), (500, "before"), (2, EVIL)]))
    open_history(tab, "db")
    assert 1 == tab.text("#value-history").count("More differs")
    tab.page.click("#value-history summary:has-text('More differs')")
    for text in (f"500 {middle} before", f"2 {middle} {EVIL}"):
        tab.wait_for("#value-history", text)


def test_the_history_shows_the_changed_field_of_a_value_that_was_also_indented(node, tab):
    fields = {f"field {number}": "same" for number in range(80)}
    put(node, "db", json.dumps(fields).encode())
    open_history(tab, "db")
    tab.page.click("#value-indent")
    indented = tab.page.input_value("#value-text")
    tab.page.fill("#value-text", indented.replace('"field 70": "same"', '"field 70": "edited"'))
    save(tab)
    open_history(tab, "db")
    assert '"field 70":"edited"' in tab.text("#value-history")
    assert "More differs" not in tab.text("#value-history")
    tab.page.locator("#value-history summary:text-is('Show in full')").first.click()
    tab.wait_for("#value-history", '"field 70": "edited"')


def test_the_history_shows_a_change_of_white_space_alone(node, tab):
    fields = {f"field {number}": "same" for number in range(80)}
    text = json.dumps(fields)
    put(node, "db", text.encode(), text.replace('"field 70": ', '"field 70" :').encode())
    open_history(tab, "db")
    assert '"field 70" :"same"' in tab.text("#value-history")


def test_a_stray_keystroke_does_not_discard_a_restored_binary_value(node, tab):
    put(node, "logo", b"\xff", b"x")
    open_history(tab, "logo")
    tab.page.click(RESTORE)
    tab.page.keyboard.press("a")
    save(tab)
    assert "/w==" == node.ask("GET", "/v1/kv/logo").json().get("value_base64")


def test_the_last_key_of_a_deleted_folder_can_be_restored(cluster, node, tab):
    node.ask("POST", "/key", {f"web/{number:02}": f"value {number}" for number in range(80)})
    node.ask("DELETE", "/v1/kv?prefix=web/")
    tab.page.click(LATEST_CHANGES)
    tab.page.click("#folder-history li:first-child summary")
    tab.wait_for("#folder-history li:first-child summary", "80 keys")
    assert [f"web/{number:02}" for number in range(80)] == tab.page.locator("#folder-history .change button").all_text_contents()
    tab.page.click("#folder-history button:text-is('web/79')")
    tab.page.click(RESTORE)
    save(tab)
    assert "value 79" == stored(cluster, "web/79")


def test_a_very_large_revision_is_listed_in_parts(node, tab):
    for folder in ("a", "b"):
        node.ask("POST", "/key", {f"web/{folder}/{number:03}": "" for number in range(600)})
    node.ask("DELETE", "/v1/kv?prefix=web/")
    tab.page.click(LATEST_CHANGES)
    tab.page.click("#folder-history summary:has-text('keys')")
    tab.wait_for("#folder-history li summary", "At least 1,050 keys")
    tab.page.dblclick("#folder-history :text-is('More keys')")
    tab.wait_for("#folder-history li summary", "1,200 keys")
    assert 1200 == tab.page.locator("#folder-history .change").count()
    assert tab.page.is_hidden("#folder-history :text-is('More keys')")


def test_a_search_without_matches_points_to_the_deleted_keys(tab):
    search(tab, "gone")
    tab.wait_for("#keys-note", "Deleted keys are listed under “Latest changes”")


@pytest.mark.parametrize("is_restored_first", [False, True])
def test_the_advice_for_a_restored_value_names_the_button_that_a_conflict_shows(cluster, node, tab, is_restored_first):
    put(node, "colour", b"red", b"green")
    open_history(tab, "colour")
    if is_restored_first:
        tab.page.click(RESTORE)
        tab.wait_for("#value-restored", "“Save” writes it")
    put(node, "colour", b"blue")
    tab.page.click("#value-save")
    tab.wait_for("#value-history", "blue")
    if not is_restored_first:
        tab.page.locator(RESTORE).last.click()
    assert "“Overwrite the current value” writes it" in tab.text("#value-restored")
    save(tab, "button:text-is('Overwrite the current value')")
    assert "red" == stored(cluster, "colour")
