"""Programs that follow docs/operate/members.md, with TLS and users, work while any one node or site is down or unresponsive."""

import re
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial

import pytest

from hraft.auth.users import hash_token, line_of
from hraft.kv.users import User
from tests.support import certificates
from tests.support.pages import first_block
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.requirements import needs_linux
from tests.system.distant_sites import Sites

pytestmark = [pytest.mark.long, needs_linux, pytest.mark.timeout(1200)]

ADMIN_TOKEN = "hraft_" + "a" * 43
#: For each line of input, writes a key, and reads it in its mirror and in a new worker. Then prints which node serves its reads.
SERVICE = """
import multiprocessing, sys, time
from hraft import BlockingClient

client = BlockingClient()
key = f"web/sites/{sys.argv[1]}"

def read():
    return client.get(key)

with client.mirror("web/sites/") as mirror:
    for value in map(str.strip, sys.stdin):
        if value:
            client.put(key, value)
            with multiprocessing.get_context("fork").Pool(1) as pool:
                assert value == pool.apply(read).text
            deadline = time.monotonic() + 60
            while sys.argv[1] not in mirror or mirror[sys.argv[1]].text != value:
                assert time.monotonic() < deadline, f"the mirror has {dict(mirror)}"
                time.sleep(0.1)
        read()
        print(client._wrapped._caller.last_url, flush=True)
"""


class SitePrograms:
    """A running service and a cron job in one site. Both are configured only by environment variables."""

    def __init__(self, sites, site, token, stack):
        urls = sites.endpoints_for(site)
        self.site = site
        self.preferred = [urls[node] for node in sites.nodes_in(site)]
        self._environment = {
            **sites.cluster.environment,
            "HRAFT_ENDPOINTS": ",".join(urls.values()),
            "HRAFT_PREFERRED_ENDPOINTS": ",".join(self.preferred),
            "HRAFT_CACERT": str(certificates.ca()),
            "HRAFT_TOKEN": token,
        }
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        command = [sys.executable, "-c", SERVICE, site]
        self._service = stack.enter_context(subprocess.Popen(command, env=self._environment, **pipes))
        stack.callback(self._service.kill)

    def _ask(self, value):
        print(value, file=self._service.stdin, flush=True)
        url = self._service.stdout.readline().strip()
        assert url, f"the service in site {self.site} has failed"
        return url

    def work(self, number):
        command = [sys.executable, "-m", "hraft", "once", f"web/jobs/{self.site}", "--period", str(number), "echo", "ran"]
        done = subprocess.run(command, env=self._environment, capture_output=True, text=True, timeout=2 * PATIENCE_SECONDS)
        assert (0, "ran\n") == (done.returncode, done.stdout), done.stderr
        self._ask(number)

    def is_local(self):
        time.sleep(0.5)
        return self._ask("") in self.preferred


def start_with_users(sites, folder):
    """Start the cluster of the page's example, and return the token of a limited user who is stored in the cluster."""
    (folder / "users").write_bytes(line_of(User("admin", "admin", tokens=(hash_token(ADMIN_TOKEN),))))
    (folder / "token").write_text(ADMIN_TOKEN)
    for name in ("users", "token"):
        (folder / name).chmod(0o600)
    example = re.sub(r"hraft serve|--advertise HOST|--join \S+|SECURITY|DIR", "", first_block("operate/members.md", "An example"))
    preferred, remote = (line.split() for line in example.strip().splitlines())
    access = (f"--auth=file:{folder}/users", f"--join-auth={folder}/token")
    for name in ("a1", "a2", "b1", "b2", "c1"):
        node = sites.add(name, name[0], *(preferred if name[0] == "a" else remote), *access)
        node.ask = partial(node.ask, headers={"Authorization": f"Bearer {ADMIN_TOKEN}"})
    sites.start()
    hraft = [sys.executable, "-m", "hraft", "-e", f"https://{node.http_address}", "--cacert", certificates.ca()]
    run = partial(subprocess.check_output, env={**sites.cluster.environment, "HRAFT_TOKEN": ADMIN_TOKEN}, text=True)
    run([*hraft, "users", "add", "web", "--role", "write", "--write", "web/", "--no-password"])
    return run([*hraft, "users", "token", "web"]).strip()


@pytest.mark.parametrize("failure", ["killed", "unresponsive"])
def test_all_programs_survive_the_loss_of_any_node_or_site_and_return_to_their_site(cluster, tmp_path, failure):
    with closing(Sites(cluster)) as sites, ThreadPoolExecutor(3) as threads, ExitStack() as stack:
        token = start_with_users(sites, tmp_path)
        sites.accepts_only_nodes = True
        programs = [SitePrograms(sites, site, token, stack) for site in "abc"]

        def wait_until_all_are_local():
            wait_until(lambda: all(list(threads.map(SitePrograms.is_local, programs))), "all programs use their own site", 120)

        # On a busy machine, a slow first handshake can make a client leave its preferred node.
        wait_until_all_are_local()

        outages = [*([node] for node in cluster.nodes), sites.nodes_in("b"), sites.nodes_in("a")]
        for number, nodes in enumerate(outages, 1):
            for node in nodes:
                node.kill() if failure == "killed" else node.send_signal(signal.SIGSTOP)
            list(threads.map(partial(SitePrograms.work, number=number), programs))
            for node in nodes:
                node.start().wait_until_started() if failure == "killed" else node.send_signal(signal.SIGCONT)
            for node in nodes:
                wait_until(lambda node=node: node.ask("GET", "/readyz").status == 200, f"{node.name} is ready")
        wait_until_all_are_local()
