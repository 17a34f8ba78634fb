"""The dashboard with many tabs, TLS, users and proxies."""

import ssl
import subprocess
import sys
from base64 import b64encode

import pytest

from tests.support import certificates
from tests.support.browser import FAILED_REQUEST, DashboardTab
from tests.support.dashboard_steps import edit, listed, put, save, search
from tests.support.proxies import needs_nginx, nginx, plain_nginx

pytestmark = pytest.mark.long

PASSWORD = "correct-horse"
USERS = {"ada": ("--role=admin",), "web": ("--role=write", "--write=team/web/"), "eve": ("--role=read",)}
ADMIN = {"Authorization": "Basic " + b64encode(f"ada:{PASSWORD}".encode()).decode()}
FLAG = "team/web/flags/checkout"


def use_tls(cluster):
    made, ca = certificates.node("localhost", "127.0.0.1"), certificates.ca()
    cluster.context = ssl.create_default_context(cafile=ca)
    cluster.certificates_of = lambda _: [f"--cert={made.certificate}", f"--key={made.key}", f"--cacert={ca}"]


def add_user(cluster, *words):
    command = [sys.executable, "-m", "hraft", "users", "add", str(cluster.folder / "users"), *words]
    subprocess.run(command, input=PASSWORD.encode(), env=cluster.environment, check=True, capture_output=True)


@pytest.fixture
def secured_node(cluster):
    """A node with TLS and users. It has a flag and a job of the user `web`, and of another team."""
    for name, options in USERS.items():
        add_user(cluster, name, *options)
    use_tls(cluster)
    node = cluster.node("--auth", f"file:{cluster.folder / 'users'}").start().wait_until_started()
    keys = {FLAG: "10%", "team/web/backup/once": "release-1", "secret/flags/checkout": "on", "secret/once": "release-1"}
    assert 200 == node.ask("POST", "/key", keys, headers=ADMIN).status
    return node


def log_in(browser, address, user, scheme="https"):
    credentials = {"username": user, "password": PASSWORD}
    tab = DashboardTab(browser, address, scheme, http_credentials=credentials, ignore_https_errors=True)
    tab.wait_for("#user", user)
    return tab


def raise_flag(tab, node):
    tab.page.click("#to-keys")
    search(tab, "web/flags/check")
    tab.page.click(f"#key-list button:text-is('{FLAG}')")
    tab.page.fill("#flag-percentage", "25")
    save(tab)
    assert "25%" == node.ask("GET", f"/v1/kv/{FLAG}", headers=ADMIN).json()["value"]


def open_tabs(tab, count):
    pages = [tab.context.new_page() for _ in range(count)]
    for page in pages:
        page.goto(tab.page.url)
        page.wait_for_selector("#state.good", state="attached")
    return pages


def test_twenty_tabs_work_also_after_a_restart_and_without_the_tab_that_came_first(browser, node):
    tab = DashboardTab(browser, node.http_address, fragment="#keys")
    pages = open_tabs(tab, 19)
    edit(tab, node, "a", b"old")
    tab.page.fill("#value-text", "new")
    save(tab)
    tab.page.close()
    node.kill()
    for page in pages:
        page.wait_for_selector("#disconnected")
    node.start().wait_until_started()
    put(node, "b", b"later")
    for page in pages:
        page.wait_for_selector("#key-list:has-text('new'):has-text('later')")


def test_tabs_share_and_resume_their_stream_with_a_login_and_an_untrusted_certificate(browser, secured_node):
    tab = log_in(browser, secured_node.http_address, "web")
    open_tabs(tab, 7)
    secured_node.kill()
    tab.wait_for("#state", "Disconnected")
    secured_node.start()
    tab.wait_for("#state", "Healthy")
    raise_flag(tab, secured_node)


def test_a_tab_reconnects_after_the_user_has_overridden_a_certificate_warning(cluster, browser):
    use_tls(cluster)
    [node] = cluster.start(1)
    page = browser.new_context().new_page()
    with pytest.raises(Exception, match="ERR_CERT"):
        page.goto(f"https://{node.http_address}/")
    page.click("#details-button")
    page.click("#proceed-link")
    page.wait_for_selector("#state.good")
    node.kill()
    page.wait_for_selector("#disconnected")
    node.start()
    page.wait_for_selector("#state.good")


def test_a_tab_replaces_a_worker_that_has_died(browser, node, tab):
    session = browser.new_browser_cdp_session()
    [worker] = [each for each in session.send("Target.getTargets")["targetInfos"] if each["type"] == "shared_worker"]
    session.send("Target.closeTarget", {"targetId": worker["targetId"]})
    tab.wait_for("#disconnected", "No data")
    put(node, "a", b"later")
    tab.wait_for("#key-list", "later")


@pytest.mark.parametrize(
    "worker",
    ["undefined", "class { constructor() { setTimeout(() => this.onerror()); } }", "class { constructor() { throw Error(); } }"],
)
def test_a_tab_works_if_workers_are_missing_or_refused(tab, worker):
    tab.page.add_init_script(f"globalThis.SharedWorker = {worker}")
    with tab.page.expect_request("**/v1/events"):
        tab.page.reload()
    tab.wait_for("#state", "Healthy")


def test_a_tab_works_if_the_channel_is_refused_as_by_firefox_without_cookies(tab):
    tab.page.add_init_script("globalThis.BroadcastChannel = class { constructor() { throw Error(); } }")
    with tab.page.expect_request("**/v1/events"):
        tab.page.reload()
    tab.wait_for("#state", "Healthy")


@needs_nginx
def test_a_limited_user_below_the_path_of_a_proxy_sees_only_own_keys(cluster, browser, secured_node):
    location = f"proxy_pass https://127.0.0.1:{secured_node.http_port}/; proxy_set_header Host $http_host;"
    with nginx(cluster, f"server {{ listen {{address}}; location /hraft/ {{ {location} }} }}") as proxy:
        tab = log_in(browser, f"{proxy.address}/hraft", "web", "http")
        raise_flag(tab, secured_node)
        search(tab, "e")
        tab.wait_for("#keys-note", "2 matches among 2 keys")
        tab.page.evaluate("location.hash = 'prefix=team/'")
        tab.wait_for("#keys-note", "You have access")
        assert ["web/"] == listed(tab)
        tab.page.click("#to-locks")
        tab.wait_for("#job-list", "team/web/backup")
        assert "secret" not in tab.page.content()
        assert [] == tab.foreign


def test_the_tabs_of_a_removed_user_are_emptied_in_a_cluster_of_three(cluster, browser):
    add_user(cluster, "ada", "--role=admin")
    use_tls(cluster)
    (secret := cluster.folder / "ada.secret").write_text(f"ada:{PASSWORD}")
    secret.chmod(0o600)
    leader, *_, follower = cluster.start(3, "--auth", f"file:{cluster.folder / 'users'}", f"--join-auth={secret}")
    user = {"user": "web", "role": "write", "password": PASSWORD, "keys": [{"prefix": "team/web/", "access": "write"}]}
    leader.ask("POST", "/v1/users", user, headers=ADMIN)
    for value in ("old-secret", "new-secret"):
        leader.ask("POST", "/key", {"team/web/db": value, "team/web/backup/once": "release-1"}, headers=ADMIN)
    tab = log_in(browser, follower.http_address, "web")
    [other_page] = open_tabs(tab, 1)
    other_page.click("#to-locks")
    other_page.wait_for_selector("#job-list:has-text('release-1')")
    tab.page.evaluate("location.hash = 'prefix=team/web/&key=team/web/db'")
    tab.wait_for("#value-history", "old-secret")
    tab.page.fill("#value-text", "edited-secret")

    leader.ask("DELETE", "/v1/users/web", headers=ADMIN)
    for page in (tab.page, other_page):
        page.wait_for_selector("h1:text-is('Not logged in')")
        assert [] == [word for word in ("secret", "team/web", "release-1", "Logged in as") if word in page.content()]
        assert 0 == page.locator("textarea").count()
    assert [] == [words for words in tab.complaints if not words.startswith(FAILED_REQUEST)]


def test_a_tab_is_emptied_although_nobody_answers_the_login_dialog(cluster, browser):
    add_user(cluster, "ada", "--role=admin")
    node = cluster.node("--auth", f"file:{cluster.folder / 'users'}").start().wait_until_started()
    node.ask("POST", "/v1/users", {"user": "web", "role": "read", "password": PASSWORD}, headers=ADMIN)
    # Playwright's own credentials would answer each dialog, so answer only the first one through the browser's protocol.
    page = browser.new_context().new_page()
    session = page.context.new_cdp_session(page)
    login = {"response": "ProvideCredentials", "username": "web", "password": PASSWORD}

    def answer_dialog(event):
        session.send("Fetch.continueWithAuth", {"requestId": event["requestId"], "authChallengeResponse": login})

    session.on("Fetch.requestPaused", lambda event: session.send("Fetch.continueRequest", {"requestId": event["requestId"]}))
    session.once("Fetch.authRequired", answer_dialog)
    session.send("Fetch.enable", {"handleAuthRequests": True})
    page.goto(f"http://{node.http_address}/")
    page.wait_for_selector("#user:has-text('web')")

    node.ask("DELETE", "/v1/users/web", headers=ADMIN)
    page.wait_for_selector("h1:text-is('Not logged in')")


def test_an_edit_of_a_key_that_stays_writable_can_be_copied_from_the_emptied_tab(browser, secured_node):
    rules = [{"prefix": prefix, "access": "write"} for prefix in ("team/web/", "old/")]
    secured_node.ask("POST", "/v1/users", {"user": "bob", "role": "write", "password": PASSWORD, "keys": rules}, headers=ADMIN)
    tab = log_in(browser, secured_node.http_address, "bob")
    edit(tab, secured_node, "team/web/backup/once")
    tab.page.fill("#value-text", "release-2")
    secured_node.ask("PATCH", "/v1/users/bob", {"keys": rules[:1]}, headers=ADMIN)
    tab.wait_for("h1", "Your permissions have changed")
    assert "release-2" == tab.text("pre")


@pytest.mark.parametrize(("prefix", "is_emptied"), [("team/", False), ("team/web/other/", True)])
def test_a_tab_is_emptied_only_if_its_user_can_read_less(browser, secured_node, prefix, is_emptied):
    user = {"user": "bob", "role": "read", "password": PASSWORD, "keys": [{"prefix": "team/web/", "access": "read"}]}
    secured_node.ask("POST", "/v1/users", user, headers=ADMIN)
    tab = log_in(browser, secured_node.http_address, "bob")
    edit(tab, secured_node, FLAG)
    secured_node.ask("PATCH", "/v1/users/bob", {"role": "write", "keys": [{"prefix": prefix, "access": "read"}]}, headers=ADMIN)
    tab.wait_for("body", "Your permissions have changed" if is_emptied else "Logged in as bob (write")
    assert is_emptied != ("checkout" in tab.page.content())


def test_a_limited_user_sees_only_the_waiters_of_own_locks_and_the_name_of_a_refused_folder(browser, secured_node):
    for name in ("team/web/deploy", "team/web/deploy", "secret/deploy", "secret/deploy"):
        lease = secured_node.ask("POST", "/v1/leases", {"ttl": 600}, headers=ADMIN).json()["id"]
        holder = {"host": f"{name.split('/')[0]}-host", "user": "ada", "process_id": 7}
        secured_node.ask("PUT", f"/v1/kv/{name}/lock-{lease:016x}?lease={lease}", holder, headers=ADMIN)
    tab = log_in(browser, secured_node.http_address, "web")
    tab.page.click("#to-locks")
    tab.wait_for("#lock-list ol", "ada on team-host")
    assert "secret" not in tab.page.content()
    assert 403 == tab.page.evaluate("async () => (await fetch('dashboard/locks')).status")
    tab.page.evaluate("location.hash = 'prefix=secret/'")
    tab.wait_for("#keys-note", "cannot read all keys that begin with 'secret/'")


def test_the_advice_for_a_stopped_node_begins_with_starting_it(cluster, browser):
    first, _, last = cluster.start(3)
    tab = DashboardTab(browser, first.http_address)
    last.kill()
    tab.wait_for("#unreachable", "members replace")
    assert "Start it again" in tab.text("#unreachable").partition("members replace")[0]


def test_a_read_only_user_sees_the_effect_of_a_flag_but_cannot_change_it(browser, secured_node):
    tab = log_in(browser, secured_node.http_address, "eve")
    edit(tab, secured_node, FLAG)
    tab.wait_for("#flag-meaning", "“10%” is on for 10 of 100 users")
    assert tab.page.is_disabled("#flag-percentage")
    assert tab.page.is_hidden("#value-save")


def test_a_read_only_user_can_indent_json_and_close_it_without_a_question(browser, secured_node):
    secured_node.ask("PUT", "/v1/kv/team/web/db", b'{"a":1}', headers=ADMIN)
    tab = log_in(browser, secured_node.http_address, "eve")
    edit(tab, secured_node, "team/web/db")
    tab.page.click("#value-indent")
    assert '{\n  "a": 1\n}' == tab.page.input_value("#value-text")
    assert tab.page.is_hidden("#value-save")
    tab.page.click("#value-close")
    tab.page.wait_for_selector("#value", state="hidden")


def test_the_address_may_contain_the_password(browser, secured_node):
    raise_flag(
        DashboardTab(browser, f"ada:{PASSWORD}@{secured_node.http_address}", "https", ignore_https_errors=True), secured_node
    )


@needs_nginx
def test_a_proxy_that_drops_the_host_header_is_named(cluster, browser, node, tab):
    assert 0 == tab.page.locator("#no-script").count()
    with nginx(cluster, plain_nginx(node)) as proxy:
        DashboardTab(browser, proxy.address).page.wait_for_selector("#no-script:has-text('Host header')")


@pytest.mark.parametrize(
    ("fragment", "note", "words"), [("#locks", "#locks-note", "You only see locks"), ("#keys", "#keys-note", "You have access")]
)
def test_a_list_waits_for_the_permissions_of_a_limited_user(browser, secured_node, fragment, note, words):
    tab = log_in(browser, secured_node.http_address, "web")
    tab.page.goto("about:blank")
    held, requested = [], []
    tab.page.route("**/v1/user", lambda route: held.append(route))
    tab.page.on("request", lambda request: requested.append(request.url))
    tab.page.goto(f"https://{secured_node.http_address}/{fragment}")
    tab.wait_for("#state", "Healthy")
    # The page has handled a later update, so any request that the first update has caused was sent.
    secured_node.ask("PUT", "/v1/kv/later", b"", headers=ADMIN)
    tab.wait_for("#keys-count", "5")
    assert [] == [url for url in requested if "?" in url]
    for route in held:
        route.continue_()
    tab.wait_for(note, words)


def test_a_link_to_a_forbidden_key_names_that_key(browser, secured_node):
    tab = log_in(browser, secured_node.http_address, "web")
    tab.page.evaluate("location.hash = 'key=secret/pw'")
    tab.wait_for("#value-problem", "permission denied")
    assert tab.text("#value-problem").endswith("cannot read the key 'secret/pw'.")
