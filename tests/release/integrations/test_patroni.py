"""docs/integrate/etcd.md#postgresql-with-patroni, with real PostgreSQL servers: an unmodified Patroni takes hraft for etcd.

Needs `patroni` on the PATH and PostgreSQL. PostgreSQL refuses to run as root, so root runs both as the user `postgres`.
"""

import http.client
import json
import os
import pwd
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.handshakes import TOKEN, SecureCluster, hraft
from tests.support.paths import ROOT
from tests.support.ports import free_ports
from tests.support.processes import Node, ProcessCluster, wait_until
from tests.support.requirements import needs
from tests.support.restores import Operator

PAGE = ROOT / "docs" / "integrate/etcd.md"
PROGRAMS = max(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: int(path.parent.name), default=None)
PATRONI = shutil.which("patroni")
USER = "postgres" if os.geteuid() == 0 else None
PATIENCE_SECONDS = 240.0
_SETTING = "log_min_duration_statement"

pytestmark = [
    needs("patroni", PATRONI and PROGRAMS, "install Patroni and PostgreSQL"),
    pytest.mark.timeout(900),
]


class Server:
    """A PostgreSQL server with its Patroni."""

    def __init__(self, folder: Path, number: int, ports: list[int], nodes: list[Node]) -> None:
        self.name = f"pg{number}"
        self.rest_port, self.port = ports
        self._folder = folder
        [text] = re.findall(r"```yaml\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL)
        data, hosts = folder / self.name, ", ".join(f"127.0.0.1:{node.http_port}" for node in nodes)
        # Without this setting, Patroni finds the other members, and uses any of them.
        only_these = "\n  use_proxies: true" if len(nodes) == 1 else ""
        replaced = {
            "name: pg1": f"name: {self.name}",
            "n0.example:11000, n1.example:11000, n2.example:11000]": f"{hosts}]{only_these}",
            # These nodes have neither TLS nor users.
            "  protocol: https\n  cacert: /etc/patroni-ca.pem\n  username: patroni\n  password: change-me-first\n": "",
            "10.0.0.1:8008": f"127.0.0.1:{self.rest_port}",
            "10.0.0.1:5432": f"127.0.0.1:{self.port}",
            "10.0.0.0/24": "127.0.0.1/32",
            "/var/lib/postgresql/patroni": str(data),
            "/usr/lib/postgresql/17/bin": str(PROGRAMS),
            # Patroni reacts sooner, but has as much patience as in the page.
            "loop_wait: 10": "loop_wait: 2",
        }
        for old, new in replaced.items():
            assert old in text, old
            text = text.replace(old, new)
        self.settings = folder / f"{self.name}.yml"
        # The socket's usual directory belongs to the distribution's own server.
        self.settings.write_text(text + f"  parameters: {{unix_socket_directories: {folder}}}\n")
        self.log_path = folder / f"{self.name}.log"
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start Patroni, which starts PostgreSQL."""
        assert PATRONI is not None
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                [PATRONI, str(self.settings)],
                stdout=log,
                stderr=log,
                user=USER,
                cwd=self._folder,
                env={**os.environ, "HOME": str(self._folder)},
                start_new_session=True,
            )

    def kill(self) -> None:
        """Kill Patroni and PostgreSQL as a power failure would: with SIGKILL, at once."""
        if self.process is None:
            return
        postmaster = self._folder / self.name / "postmaster.pid"
        pids = [int(postmaster.read_text().partition("\n")[0])] if postmaster.exists() else []
        for pid in (self.process.pid, *pids):
            try:
                # PostgreSQL does not lead its process group.
                os.killpg(os.getpgid(pid), signal.SIGKILL)
            except ProcessLookupError:
                continue
        self.process.wait()
        self.process = None

    def ask(self, method: str, path: str, body: Any = None) -> Any:
        """Send a request to Patroni's REST API. Returns None without an answer."""
        connection = http.client.HTTPConnection("127.0.0.1", self.rest_port, timeout=60)
        try:
            connection.request(method, path, None if body is None else json.dumps(body))
            response = connection.getresponse()
            text = response.read().decode()
            return json.loads(text) if "json" in response.getheader("Content-Type", "") else text
        except OSError, http.client.HTTPException:
            return None
        finally:
            connection.close()

    def sql(self, statement: str) -> str | None:
        """Execute a statement, and return its output, or None if it fails."""
        target = f"host=127.0.0.1 port={self.port} user=postgres password=change-me dbname=postgres connect_timeout=5"
        done = subprocess.run(["psql", "-XAtqc", statement, target], capture_output=True, text=True, timeout=60, check=False)
        return done.stdout.strip() if done.returncode == 0 else None


class Servers:
    """Three servers, as Patroni's REST API shows them. Two use one follower each, and the third uses all nodes."""

    def __init__(self, folder: Path, cluster: ProcessCluster) -> None:
        ports, used = free_ports(6), [*([follower] for follower in cluster.followers()), cluster.nodes]
        self.all = [Server(folder, number, ports[2 * number - 2 : 2 * number], nodes) for number, nodes in enumerate(used, 1)]

    def members(self) -> dict[str, tuple[str, str, int]]:
        """Return the role, state and timeline of each server."""
        for server in self.all:
            found = server.ask("GET", "/cluster") if server.process else None
            if found:
                return {each["name"]: (each["role"], each["state"], each.get("timeline", 0)) for each in found["members"]}
        return {}

    def have_one_timeline(self) -> bool:
        return len({timeline for _, _, timeline in self.members().values()}) == 1

    def primary(self, unlike: Server | None = None) -> Server:
        """Wait until one primary accepts writes and both other servers, except killed ones, replicate from it."""

        def ready() -> Server | None:
            for server in self.all:
                assert server.process is None or server.process.poll() is None, f"Patroni of {server.name} ended"
            assert len(self.writable()) <= 1, "two servers accept writes"
            members = self.members()
            running = {server.name for server in self.all if server.process}
            states = sorted(state for name, (role, state, _) in members.items() if name in running and role != "leader")
            leaders = [name for name, (role, state, _) in members.items() if role == "leader" and state == "running"]
            if len(leaders) != 1 or states != ["streaming"] * (len(running) - 1):
                return None
            found = next(server for server in self.all if server.name == leaders[0])
            return None if found is unlike or found.sql("SELECT pg_is_in_recovery()") != "f" else found

        found = wait_until(ready, "a primary with its replicas", PATIENCE_SECONDS)
        assert found is not None
        return found

    def set_slow_query_time(self, primary: Server, time_ms: int) -> None:
        """Change a setting of PostgreSQL through the store, and wait until all servers have it."""
        assert primary.ask("PATCH", "/config", {"postgresql": {"parameters": {_SETTING: time_ms}}}) is not None
        self.wait_for_slow_query_time(time_ms)

    def wait_for_slow_query_time(self, time_ms: int) -> None:
        def have_it() -> bool:
            return all(server.sql(f"SHOW {_SETTING}") == f"{time_ms}ms" for server in self.all)

        wait_until(have_it, f"all servers have {_SETTING} = {time_ms}", PATIENCE_SECONDS)

    def writable(self) -> list[Server]:
        return [server for server in self.all if server.sql("SELECT pg_is_in_recovery()") == "f"]


@pytest.fixture
def folder() -> Iterator[Path]:
    """A directory that the user of PostgreSQL can read, unlike those of pytest."""
    made = Path(tempfile.mkdtemp(prefix="hraft-patroni-"))
    if USER is not None:
        shutil.chown(made, USER, pwd.getpwnam(USER).pw_gid)
    yield made
    shutil.rmtree(made)


@pytest.fixture
def servers(cluster: ProcessCluster, folder: Path) -> Iterator[Servers]:
    """Three running servers. pytest shows the ends of their logs if a test fails."""
    cluster.start(3)
    made = Servers(folder, cluster)
    try:
        for server in made.all:
            server.start()
        yield made
    finally:
        for server in made.all:
            server.kill()
            sys.stdout.write(f"{server.name}:\n{server.log_path.read_text()[-6000:]}\n")


@pytest.mark.scenario("C16")
def test_patroni(cluster: ProcessCluster, servers: Servers) -> None:
    """PostgreSQL survives its primary and the leader of hraft, and loses no row."""
    first = servers.primary()
    assert first.sql("CREATE TABLE numbers (number int)") is not None

    # A switchover loses nothing.
    assert first.sql("INSERT INTO numbers VALUES (1)") is not None
    reply = first.ask("POST", "/switchover", {"leader": first.name})
    assert "Successfully switched over" in reply, reply
    second = servers.primary(unlike=first)
    assert second.sql("SELECT number FROM numbers") == "1"

    # PostgreSQL does not notice that the leader of the store is killed: same primary, same timeline, no failed write.
    wait_until(servers.have_one_timeline, "the replicas report the timeline of the switchover", PATIENCE_SECONDS)
    before = servers.members()
    leader = cluster.leader()
    leader.kill()
    for number in range(2, 40):
        assert second.sql(f"INSERT INTO numbers VALUES ({number}); SELECT pg_sleep(0.25)") is not None
    assert servers.members() == before
    leader.start().wait_until_started()

    # A new setting reaches all servers through the store.
    servers.set_slow_query_time(second, 4321)

    # After the death of the primary, a replica takes over, and the old primary follows it.
    second.kill()
    third = servers.primary(unlike=second)
    assert third.sql("SELECT count(*) FROM numbers") == "39"
    second.start()
    assert servers.primary() is third
    wait_until(lambda: second.sql("SELECT count(*) FROM numbers") == "39", "the old primary has all rows", PATIENCE_SECONDS)


@pytest.mark.scenario("C24", "C25")
def test_restores_of_a_backup_with_an_earlier_primary(cluster: ProcessCluster, servers: Servers) -> None:
    operator, first = Operator(cluster.folder / "operator", *cluster.nodes), servers.primary()
    assert first.sql("CREATE TABLE numbers (number int)") is not None
    servers.set_slow_query_time(first, 1234)
    operator.run("backup", "backup.jsonl")
    assert "Successfully switched over" in first.ask("POST", "/switchover", {"leader": first.name})
    second = servers.primary(unlike=first)
    servers.set_slow_query_time(second, 4321)
    wait_until(servers.have_one_timeline, "the replicas report the timeline of the switchover", PATIENCE_SECONDS)

    # A restore into the running cluster takes the settings back. The primary stays, for longer than its lease lasts.
    before = servers.members()
    operator.restore("backup.jsonl")
    for number in range(70):
        assert second.sql(f"INSERT INTO numbers VALUES ({number}); SELECT pg_sleep(0.5)") is not None
    assert servers.members() == before
    servers.wait_for_slow_query_time(1234)
    servers.set_slow_query_time(second, 4321)

    # All disks of the store are lost. The backup names the wrong primary, which must not take over beside the right one.
    for node in cluster.nodes:
        node.kill()
        shutil.rmtree(node.directory)
    founder = cluster.nodes[0]
    operator.run("restore", "backup.jsonl", founder.directory, "--raddr", founder.raft_address)
    for node in cluster.nodes:
        node.start().wait_until_started()

    def has_no_primary() -> bool:
        writable = servers.writable()
        assert writable in ([], [second])
        return not writable

    wait_until(has_no_primary, "the primary has noticed the loss of its lock", PATIENCE_SECONDS)
    third = servers.primary()
    assert servers.writable() == [third]
    assert third.sql("SELECT count(*) FROM numbers") == "70"
    servers.wait_for_slow_query_time(1234)


def test_the_settings_for_tls_and_a_user(cluster: ProcessCluster) -> None:
    """patronictl has the same client of the store as Patroni, and needs no PostgreSQL."""
    secured = SecureCluster(cluster)
    node = secured.start(*secured.certificate_options)
    page = PAGE.read_text("utf-8")
    [user] = re.findall(r"users add .*", page)
    admin = ("-e", f"https://{node.http_address}", "--cacert", secured.ca)
    variables = {"HRAFT_TOKEN": TOKEN}
    hraft(secured, *admin, *user.split(), variables=variables, stdin="change-me-first\n")
    hraft(secured, *admin, "put", "/service/main/config", '{"ttl": 30}', variables=variables)
    [text] = re.findall(r"```yaml\n(.*?)```", page, re.DOTALL)
    text = re.sub(r"hosts: .*", f"hosts: ['{node.http_address}']", text).replace("/etc/patroni-ca.pem", secured.ca)
    settings = secured.private_file("patroni.yml", text)
    subprocess.run([f"{PATRONI}ctl", "-c", settings, "edit-config", "--force", "--set", "ttl=40"], check=True, timeout=120)
    assert {"ttl": 40} == json.loads(hraft(secured, *admin, "get", "/service/main/config", variables=variables))
