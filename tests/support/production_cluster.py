"""A cluster like production's, which can take the place of a `NodeProcess` in a test.

The cluster has three nodes. They use the host name of this machine, TLS on both ports, and users. The cluster is restored from a
backup, so its revisions are very large and its history is compacted. Its store has no keys at first.
"""

import os
import socket
import ssl
import subprocess
import sys
from pathlib import Path

from hraft.cli.backup.recovery import restore
from tests.support import certificates
from tests.support.forked_twist import ForkedTwist
from tests.support.processes import PATIENCE_SECONDS, Node, ProcessCluster
from tests.support.requirements import require
from tests.support.restores import open_gate

NODES_COUNT = 3
#: The user of the tests. It is stored in the cluster, has the role `write`, and logs in with a token.
USER = "application"
#: Long enough that a busy machine causes no election. A test that restarts the cluster has to wait this long.
ELECTION_TIMEOUT_MILLISECONDS = 2000


def host_name() -> str:
    """Return the name of this machine. Unlike an invented name, it can be resolved without changes to the system."""
    name = socket.gethostname().lower()
    try:
        socket.create_server((name, 0)).close()
        is_usable = name != "localhost"
    except OSError:
        is_usable = False
    require("hostname", is_usable, f"the host name ({name}) must not be localhost, and must resolve to this machine")
    return name


class Provisions:
    """The files that all clusters of a test run share: certificates, users, tokens, and the backup of an earlier cluster."""

    def __init__(self, folder: Path) -> None:
        self.host = host_name()
        self.folder = folder
        self.users, self.backup = folder / "users", folder / "backup.jsonl"
        self.admin_token, self.token = folder / "admin.token", folder / f"{USER}.token"
        _hraft("users", "add", self.users, "admin", "--role", "admin", "--no-password")
        _write_secret(self.admin_token, _hraft("users", "token", self.users, "admin"))
        self._back_up_an_earlier_cluster()
        curl_options = [f'cacert = "{certificates.ca()}"', f'oauth2-bearer = "{self.token.read_text().strip()}"', 'noproxy = "*"']
        _write_secret(folder / ".curlrc", "\n".join(curl_options))

    def _back_up_an_earlier_cluster(self) -> None:
        earlier = ProcessCluster(self.folder, fork_server=ForkedTwist)
        try:
            [node] = earlier.start(1, "--auth", f"file:{self.users}")
            as_admin = ["--endpoints", node.http_address, "--token-file", self.admin_token]
            _hraft(*as_admin, "users", "add", USER, "--role", "write", "--no-password")
            _write_secret(self.token, _hraft(*as_admin, "users", "token", USER))
            _hraft(*as_admin, "put", "earlier", "1")
            _hraft(*as_admin, "del", "earlier")
            _hraft(*as_admin, "backup", self.backup)
        finally:
            earlier.close()


class _NamedNode(Node):
    """A node that listens on the host name of the machine, and advertises that name."""

    def __init__(self, cluster: ProcessCluster, name: str, options: tuple[str, ...], join: list[Node], host: str) -> None:
        super().__init__(cluster, name, options, join)
        self.host = host

    @property
    def raft_address(self) -> str:
        return f"{self.host}:{self.raft_port}"

    @property
    def http_address(self) -> str:
        return f"{self.host}:{self.http_port}"

    @property
    def url(self) -> str:
        return f"https://{self.http_address}"

    @property
    def tls_host(self) -> str:
        return self.host

    def is_listening(self) -> bool:
        with socket.socket() as probe:
            probe.settimeout(1.0)
            return probe.connect_ex((self.host, self.http_port)) == 0

    def says_started(self) -> bool:
        return f"hraft started successfully, listening on {self.url}" in self.log_of_process()


class ProductionCluster:
    """Three nodes with the `url`, `kill` and `start` of one `NodeProcess`."""

    def __init__(self, provisions: Provisions, folder: Path) -> None:
        self.provisions = provisions
        self._processes = ProcessCluster(folder, fork_server=ForkedTwist)
        made = certificates.node(provisions.host)
        options = (
            *("--cert", made.certificate, "--key", made.key, "--cacert", certificates.ca()),
            *("--auth", f"file:{provisions.users}", "--join-auth", str(provisions.admin_token)),
            *("--election-timeout", str(ELECTION_TIMEOUT_MILLISECONDS)),
        )
        self.nodes = self._processes.nodes
        for number in range(NODES_COUNT):
            self.nodes.append(_NamedNode(self._processes, f"node{number}", options, self.nodes[:1], provisions.host))

    @property
    def url(self) -> str:
        """The URL of a node that is a follower at first, as two of three nodes are."""
        return self.nodes[-1].url

    def client_variables(self) -> dict[str, str]:
        """Return the environment variables with which hraft's clients and curl reach the cluster."""
        return {
            "HRAFT_ENDPOINTS": ",".join(node.url for node in self.nodes),
            "HRAFT_CACERT": certificates.ca(),
            "HRAFT_TOKEN_FILE": str(self.provisions.token),
            "CURL_HOME": str(self.provisions.folder),
        }

    def restore(self) -> None:
        """Restore the backup on the first node, and let the other nodes join it."""
        first = self.nodes[0]
        restore(str(self.provisions.backup), str(first.directory), first.raft_address, first.raft_address)
        first.start().wait_until_started()
        self.start()
        self._processes.context = ssl.create_default_context(cafile=certificates.ca())
        open_gate(first, {"Authorization": f"Bearer {self.provisions.admin_token.read_text().strip()}"})

    def start(self) -> None:
        """Start the nodes that are not running, and wait until all nodes serve requests."""
        for node in self.nodes:
            if not node.is_running():
                node.start()
        for node in self.nodes:
            node.wait_until_started()

    def kill(self) -> None:
        """Kill all nodes."""
        for node in self.nodes:
            node.end()

    def close(self) -> None:
        """Kill all nodes at the end of their tests."""
        self._processes.close()


def _hraft(*words: object) -> str:
    """Run the `hraft` command without the HRAFT_ variables of this process, and return its output."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("HRAFT_")}
    command = [sys.executable, "-m", "hraft", *map(str, words)]
    done = subprocess.run(command, env=environment, input="", capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    assert done.returncode == 0, done.stderr
    return done.stdout


def _write_secret(path: Path, text: str) -> None:
    path.touch(0o600)
    path.write_text(text)
