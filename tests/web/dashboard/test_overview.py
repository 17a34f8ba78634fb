"""The dashboard in a real browser with a real cluster: display, changes, and a killed node.

Screenshots are stored in tests/.output.
"""

import json
import signal
import subprocess
import sys
from typing import Any
from urllib.parse import quote

import pytest

from tests.support.browser import FAILED_REQUEST, DashboardTab
from tests.support.dashboard_steps import EVIL, open_key, stored, try_keys
from tests.support.processes import PATIENT, ProcessCluster, wait_until

pytestmark = pytest.mark.long


@pytest.mark.scenario("O22")
def test_o22_the_page_and_its_keys(cluster: ProcessCluster, browser: Any) -> None:
    """The page shows the leader, does not overwrite concurrent changes, and escapes a key named <img onerror>.

    On a phone in dark mode, everything fits on the screen.
    """
    leader = cluster.start(1)[0]
    looker = DashboardTab(browser, leader.http_address)
    looker.wait_for("#state", "Healthy")
    looker.wait_for("#leader-line", f"{leader.node_id} is the leader in term")
    looker.wait_for("#members-line", "tolerates no failure")
    looker.wait_for("#command", f"hraft --endpoints {leader.http_address} put greeting hello")
    try_keys(cluster, looker)
    looker.picture("alone")
    assert looker.page.is_hidden("#command")
    phone = DashboardTab(browser, leader.http_address, viewport={"width": 360, "height": 740}, color_scheme="dark")
    phone.wait_for("#state", "Healthy")
    phone.picture("phone-dark")
    assert 360 == phone.page.evaluate("document.documentElement.scrollWidth")
    assert "rgb(18, 24, 30)" == phone.page.evaluate("getComputedStyle(document.body).backgroundColor")
    phone.page.click("#to-keys")
    phone.page.click("#new-key")
    phone.picture("phone-dialog", whole=False)
    assert 360 == phone.page.evaluate("document.documentElement.scrollWidth")
    for each in (looker, phone):
        assert ([], []) == (each.complaints, each.foreign)
    assert "owned" != looker.page.title()


#: Keys that look like others in most fonts -> what is shown.
LOOKALIKES = {
    "plain": "plain",
    "pla\u200bin": r"pla\u200bin",
    "plain ": r"plain\x20",
    "abc\u202egpj.exe": r"abc\u202egpj.exe",
    "abcexe.jpg": "abcexe.jpg",
    "caf\u00e9": "caf\u00e9",
    "cafe\u0301": r"cafe\u0301",
    "a\nb": r"a\nb",
    r"a\nb": r"a\\nb",
}


@pytest.mark.scenario("O22")
def test_o22_what_is_seen_is_what_is_stored(cluster: ProcessCluster, browser: Any) -> None:
    """Different keys look different, new keys are created in the folder on the screen, and saving keeps all line ends."""
    [node] = cluster.start(1)
    for key in LOOKALIKES:
        node.ask("PUT", f"/v1/kv/{quote(key)}", b"1")
    looker = DashboardTab(browser, node.http_address)
    page = looker.page
    page.click("#to-keys")
    looker.wait_for("#keys-note", f"{len(LOOKALIKES)} keys")
    assert sorted(LOOKALIKES.values()) == sorted(page.locator("#key-list button").all_text_contents())
    looker.picture("lookalikes")
    page.click("#key-list button:text-is('abc\\\\u202egpj.exe')")
    assert r"abc\u202egpj.exe" == looker.text("#value-title")
    page.keyboard.press("Escape")

    for folder in ("n\nl/deep/", "\udcff/deep/"):
        node.ask("PUT", f"/v1/kv/{quote(folder, errors='surrogateescape')}x", b"a\r\nb\nc\rd")
    for folder, shown in (("n%0Al", "n\\\\nl/"), ("%FF", "(bytes) ff 2f")):
        page.click(f"#key-list button:text-is('{shown}')")
        page.locator("#key-list button").first.click()
        looker.wait_for("#keys-note", "1 key with this prefix")
        page.click("#new-key")
        looker.picture("folder", whole=False)
        page.fill("#value-key", "y")
        page.click("#value-save")
        looker.wait_for("#keys-note", "2 keys with this prefix")
        assert node.ask("GET", f"/v1/kv/{folder}%2Fdeep%2Fy").status == 200
        page.locator("#key-list button").first.click()
        looker.wait_for_value("#value-text", "a\nb\nc\nd")
        page.fill("#value-text", "a\nb\nnew\nd")
        page.click("#value-save")
        page.wait_for_selector("#value", state="hidden")
        assert "a\r\nb\nnew\rd" == node.ask("GET", f"/v1/kv/{folder}%2Fdeep%2Fx").json()["value"]
        page.click("#breadcrumbs a")
        looker.wait_for("#key-list", "plain")
    assert ([], []) == (looker.complaints, looker.foreign)


@pytest.mark.scenario("O22")
def test_o22_locks_and_leases(cluster: ProcessCluster, browser: Any) -> None:
    """The page shows who holds a lock, as text, and takes it away after a question."""
    [node] = cluster.start(1)
    lease = node.ask("POST", "/v1/leases", b'{"ttl":600}').json()["id"]
    holder = {"host": EVIL, "user": "ada", "program": "backup", "process_id": 7}
    node.ask("PUT", f"/v1/kv/jobs%2Flock-{lease:016x}?lease={lease}", json.dumps(holder).encode())
    looker = DashboardTab(browser, node.http_address, viewport={"width": 360, "height": 740})
    looker.page.click("#to-locks")
    looker.wait_for("#lock-list", f"ada on {EVIL}")
    assert 360 == looker.page.evaluate("document.documentElement.scrollWidth")
    looker.page.click("#lease-list button")
    looker.wait_for("#lease-list", f"jobs/lock-{lease:016x}")
    looker.picture("locks")
    looker.page.click("#lock-list button")
    assert stored(cluster, f"jobs%2Flock-{lease:016x}") is not None
    looker.page.click("#question-yes")
    looker.wait_for("#locks-note", "No client holds a lock")
    assert stored(cluster, f"jobs%2Flock-{lease:016x}") is None
    looker.page.click("#to-overview")
    looker.wait_for("#events", "the members are")
    assert ([], []) == (looker.complaints, looker.foreign)


@pytest.mark.scenario("O22")
def test_o22_a_lock_with_several_holders(cluster: ProcessCluster, browser: Any) -> None:
    """Each holder has a row, and can lose the lock to the client that waits."""
    [node] = cluster.start(1)
    for number in range(1, 5):
        lease = node.ask("POST", "/v1/leases", b'{"ttl":600}').json()["id"]
        holder = {"host": f"web{number}", "user": "ada", "program": "render", "process_id": 7, "limit": 3}
        node.ask("PUT", f"/v1/kv/jobs%2Flock-{lease:016x}?lease={lease}", json.dumps(holder).encode())
    looker = DashboardTab(browser, node.http_address)
    looker.page.click("#to-locks")
    looker.wait_for("#lock-list", "ada on web3")
    assert ["jobs limit 3"] * 3 == looker.page.locator("#lock-list th").all_text_contents()
    looker.picture("semaphore")
    looker.page.click("#lock-list button[aria-label*=web2]")
    looker.page.click("#question-yes")
    looker.page.wait_for_selector("#lock-list button[aria-label*=web4]")  # Its name is already there while it waits.
    assert "web2" not in looker.page.inner_text("#lock-list")
    assert ([], []) == (looker.complaints, looker.foreign)


@pytest.mark.scenario("O22")
def test_o22_a_leader_is_killed(cluster: ProcessCluster, browser: Any) -> None:
    """Another node shows the new leader, and that one member is down. The page of the killed node links to the others."""
    cluster.start(3, *PATIENT)
    leader, (other, third) = cluster.leader_and_followers()
    at_leader, at_other = DashboardTab(browser, leader.http_address), DashboardTab(browser, other.http_address)
    for looker in (at_leader, at_other):
        looker.wait_for("#state", "Healthy")
        looker.wait_for("#members-line", "3 of 3 members online, tolerates 1 failure")
        looker.wait_for("#leader-line", f"{leader.node_id} is the leader")
    for alarm, expected in (
        ({"kind": "data_lost"}, "tolerates no failure"),
        ({"kind": "state_differs", "hashes": {}}, "tolerates no failure"),
        ({"kind": "state_differs", "hashes": {third.node_id: "ff"}}, "tolerates 1 failure"),
    ):
        view = {**leader.ask("GET", "/v1/cluster").json(), "alarms": [{**alarm, "members": [third.node_id]}]}
        members_line = "async (cluster) => (await import('/dashboard/state.js')).membersLine({ cluster, unreachable: [] })"
        assert expected in at_leader.page.evaluate(members_line, view)
    leader.set("colour", "red")
    at_other.picture("follower")
    rows = at_other.page.locator("#members th").all_inner_texts()
    assert sorted(rows) == rows
    leader.kill()
    at_leader.wait_for("#state", f"Disconnected from {leader.node_id}")
    at_leader.wait_for("#disconnected", other.http_address)
    at_leader.picture("disconnected")
    at_other.wait_for("#state", f"Degraded: {leader.node_id} is down")
    at_other.wait_for("#members-line", "2 of 3 members online, tolerates no failure")
    at_other.wait_for("#unreachable", f"Unreachable: {leader.node_id}")
    at_other.wait_for("#unreachable", f"Only if its data is lost, run hraft members replace {leader.node_id} and")
    assert at_other.page.is_hidden("#user")
    at_other.wait_for("#events", "became the leader in term")
    assert at_other.page.title().startswith("Degraded")
    assert at_other.page.get_attribute("#favicon", "href") == "dashboard/icon-warning.svg"
    at_other.picture("degraded")
    third.kill()
    # Also while the last leader is still known.
    at_other.wait_for("#members-line", "1 of 3 members online, no quorum")
    assert "No leader: writes unavailable" in at_other.text("#state")
    at_other.wait_for("#unreachable", third.node_id)
    at_other.wait_for("#unreachable", "Only if a majority is lost forever, use hraft recover")
    assert at_other.page.get_attribute("#favicon", "href") == "dashboard/icon-bad.svg"
    at_other.picture("no-quorum")
    at_other.page.click("#to-keys")
    open_key(at_other, "colour")
    at_other.wait_for_value("#value-text", "red")
    at_other.page.click("#value-close")
    at_other.page.click("#to-overview")
    assert [] == at_other.foreign
    complaints = at_leader.complaints + at_other.complaints
    assert [] == [words for words in complaints if not words.startswith(FAILED_REQUEST)]
    for node in (leader, third):
        node.start()
    for looker in (at_leader, at_other):
        looker.wait_for("#state", "Healthy")
        assert looker.page.is_hidden("#disconnected")
        assert looker.page.is_hidden("#unreachable")


def test_a_node_that_is_joining(cluster: ProcessCluster, browser: Any) -> None:
    """The page lists the nodes at --join with their last responses, and shows the cluster as soon as the node is a member."""
    first = cluster.node()
    joiner = cluster.node(join=[first]).start()
    wait_until(lambda: "retrying" in joiner.log(), "the joiner waits")
    looker = DashboardTab(browser, joiner.http_address)
    looker.wait_for("#state", "Joining")
    looker.wait_for("#join-answers", first.http_address)
    looker.wait_for("#join-answers", "refused")
    looker.picture("joining")
    first.start()
    looker.wait_for("#state", "Healthy")
    assert looker.page.is_hidden("#outside")


def test_the_charts_after_a_reload(cluster: ProcessCluster, browser: Any) -> None:
    """The charts keep the figures from before."""
    node = cluster.start(1)[0]
    looker = DashboardTab(browser, node.http_address)
    looker.wait_for("#writes-tile", "highest 0 per second")
    for number in range(20):
        node.set("a", str(number))
    looker.wait_for("#latency-tile", "p99")
    # The writes can span several updates of the page, and each update can raise the highest rate.
    looker.wait_for("#revision", "revision 20")
    highest = looker.text("#writes-tile .axis")
    assert "highest 0 per" not in highest
    looker.page.reload()
    looker.wait_for("#writes-tile .axis", highest.split("highest")[1].strip())


def test_stopped_node_on_the_dashboard(cluster: ProcessCluster, browser: Any) -> None:
    """A suspended process does not close connections, so the page detects missing data with a timeout."""
    node = cluster.start(1)[0]
    looker = DashboardTab(browser, node.http_address)
    looker.wait_for("#state", "Healthy")
    node.send_signal(signal.SIGSTOP)
    looker.wait_for("#state", "Disconnected")
    looker.wait_for("#disconnected", "No data from this node")
    node.send_signal(signal.SIGCONT)
    looker.wait_for("#state", "Healthy")


def test_a_browser_logs_in(cluster: ProcessCluster, browser: Any) -> None:
    """The page uses the login of the browser, and hides actions that the user has no permission for.

    If a request is rejected anyway, for example after a change of roles, the page shows the reason.
    """
    users = cluster.folder / "users"
    for name, *options in (("eve", "--role", "read"), ("ada", "--role", "admin"), ("web", "--role", "read", "--read", "web/")):
        command = [sys.executable, "-m", "hraft", "users", "add", str(users), name, *options]
        subprocess.run(command, input=b"correct horse\n", env=cluster.environment, check=True, capture_output=True)
    node = cluster.node("--auth", f"file:{users}").start().wait_until_started()
    assert 401 == node.ask("GET", "/").status
    looker = DashboardTab(browser, node.http_address, http_credentials={"username": "eve", "password": "correct horse"})
    looker.wait_for("#state", "Healthy")
    looker.wait_for("#user", "Logged in as eve (read)")
    looker.page.click("#to-keys")
    looker.wait_for("#keys-note", "The store is empty")
    looker.page.wait_for_selector("#new-key", state="hidden")
    ada = DashboardTab(browser, node.http_address, http_credentials={"username": "ada", "password": "correct horse"})
    ada.page.click("#to-keys")
    ada.page.click("#new-key")
    ada.page.fill("#value-key", "colour")
    ada.page.fill("#value-text", "red")
    ada.page.click("#value-save")
    ada.page.wait_for_selector("#value", state="hidden")
    open_key(looker, "colour")
    looker.wait_for_value("#value-text", "red")
    looker.wait_for("#value-about", "Read-only")
    assert not looker.page.is_editable("#value-text")
    for hidden in ("#value-save", "#value-delete"):
        assert looker.page.is_hidden(hidden)
    looker.picture("read-only", whole=False)
    looker.page.click("#value-close")
    looker.page.evaluate("document.getElementById('new-key').hidden = false")
    looker.page.click("#new-key")
    looker.page.fill("#value-key", "a")
    looker.page.click("#value-save")
    looker.wait_for("#value-problem", "Permission denied: user 'eve' has the role read")
    looker.wait_for("#value-problem", "Nothing was changed")
    looker.picture("forbidden", whole=False)
    limited = DashboardTab(browser, node.http_address, http_credentials={"username": "web", "password": "correct horse"})
    limited.page.click("#to-keys")
    limited.wait_for("#keys-note", "You have access to keys with these prefixes")
    limited.page.click("#key-list button:text-is('web/')")
    limited.wait_for("#keys-note", "0 keys with this prefix")
    limited.page.evaluate("location.hash = 'prefix=c'")
    limited.wait_for("#keys-note", "permission denied")
    assert "" == limited.text("#key-list")
    limited.wait_for("#user", "Logged in as web (read, some keys)")
    limited.page.click("#to-locks")
    limited.wait_for("#locks-note", "You only see locks with the prefixes that you have access to, and none of those is held.")
    limited.picture("limited-locks")
    wrong = DashboardTab(browser, node.http_address, http_credentials={"username": "eve", "password": "wrong"})
    wrong.wait_for("h1", "Not logged in")
    wrong.picture("wrong-login")
    assert 401 == node.ask("GET", "/").json()["status"]
    for each in (looker, limited, wrong):
        assert [] == [words for words in each.complaints if "403" not in words and "401" not in words]


def test_folders_and_keys_have_addresses_that_work_as_links_and_with_the_back_button(cluster, browser):
    [node] = cluster.start(1)
    for number, name in enumerate([b"<img src=x onerror=alert(1)>&key=%41 +#", b"\xff\n"]):
        node.ask("PUT", f"/v1/kv/web/{quote(name, safe='')}", b"x" * (number + 2))
    sender = DashboardTab(browser, node.http_address)
    sender.page.click("#to-keys")
    sender.page.click("#key-list button:text-is('web/')")
    sender.wait_for("#keys-note", "2 keys with this prefix")
    assert sender.page.url.endswith("/#prefix=web/")
    for number in range(2):
        sender.page.locator("#key-list button").nth(number).click()
        receiver = DashboardTab(browser, node.http_address)
        receiver.page.goto("about:blank")
        receiver.page.goto(sender.page.url)
        receiver.wait_for("#value-about", f"{number + 2} bytes")
        assert sender.text("#value-title") == receiver.text("#value-title")
        assert 0 == receiver.page.locator("img[src=x]").count()
        receiver.page.click("#value-close")
        receiver.page.wait_for_url("**/#prefix=web/")
        sender.page.go_back()
        sender.page.wait_for_selector("#value", state="hidden")
    sender.page.go_back()
    sender.wait_for("#key-list", "web/")
    assert [] == sender.complaints


def test_broken_json_replaces_a_json_object_only_after_a_confirmation(cluster, browser):
    [node] = cluster.start(1)
    node.ask("PUT", "/v1/kv/db", b'{"host": "db1"}')
    tab = DashboardTab(browser, node.http_address)
    answers = ["#question-no", "#question-yes"]
    tab.page.click("#to-keys")
    tab.page.click("#key-list button")
    tab.wait_for("#value-about", "version 1")
    for host in ("db2", "db3"):
        tab.page.fill("#value-text", f'{{"host": "{host}",}}')
        tab.page.click("#value-save")
        tab.page.click(answers.pop(0))
    tab.wait_for("#key-list", "db3")
    assert ([], 2) == (answers, node.ask("GET", "/v1/kv/db").json()["version"])


def test_the_members_have_round_trips_and_show_who_avoids_leadership(cluster: ProcessCluster, browser: Any) -> None:
    near = cluster.start(1)[0]
    cluster.node("--id", "far", "--avoid-leadership", join=[near]).start().wait_until_started()
    tab = DashboardTab(browser, near.http_address)
    tab.wait_for("#members", "avoids leadership")
    tab.wait_for("#members", " ms")
    for row in tab.page.locator("#members tr").all_inner_texts():
        assert row.startswith("far") == ("avoids leadership" in row) == (" ms" in row)
