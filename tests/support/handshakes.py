"""Real nodes with TLS and users, and the files that their clients need."""

import socket
import ssl
import subprocess
import sys

import pytest

from hraft.auth.users import hash_password, hash_token, line_of
from hraft.kv.users import User
from tests.support import certificates
from tests.support.processes import PATIENCE_SECONDS, PATIENT, Node, ProcessCluster
from tests.support.requirements import needs

#: The password has characters that a URI must encode.
USER, PASSWORD, TOKEN = "ada", "correct h@rse/:", "token-of-ada"


def _has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


needs_ipv6 = needs("ipv6", _has_ipv6(), "enable IPv6 on the loopback interface")


class SecureCluster:
    """Starts nodes at which one admin can log in with a password or a token."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self.cluster = cluster
        self.ca = certificates.ca()
        self.of_node = certificates.node("localhost", "127.0.0.1", "::1")
        self.of_client = certificates.client()
        admin = User(USER, "admin", hash_password(PASSWORD.encode(), log_n=10), tokens=(hash_token(TOKEN),))
        self.users = self.private_file("users", line_of(admin).decode())
        self.token_file = self.private_file("token", TOKEN)
        self.password_file = self.private_file("password", PASSWORD)
        self.login_file = self.private_file("login", f"{USER}:{PASSWORD}")
        self.certificate_options = ("--cert", self.of_node.certificate, "--key", self.of_node.key)
        #: With these options, nodes require certificates of each other and of clients.
        self.mutual_options = (*self.certificate_options, "--cacert", self.ca, "--client-cacert", self.ca)
        cluster.context = ssl.create_default_context(cafile=self.ca)
        cluster.context.load_cert_chain(self.of_client.certificate, self.of_client.key)

    def private_file(self, name: str, text: str) -> str:
        path = self.cluster.folder / name
        path.touch(0o600)
        path.write_text(f"{text.strip()}\n")
        return str(path)

    def node(self, *options: str) -> Node:
        """Return a node that is not started yet."""
        return self.cluster.node(*PATIENT, "--inmem", "--auth", f"file:{self.users}", *options)

    def start(self, *options: str) -> Node:
        return started(self.node(*options))


def started(node: Node) -> Node:
    """Start a node that may listen elsewhere than on 127.0.0.1, and wait until it is a member."""
    node.is_listening = node.says_started = lambda: "hraft started successfully" in node.log_of_process()
    return node.start().wait_until_started()


@pytest.fixture(scope="module")
def secured(tmp_path_factory, fork_server):
    """The nodes that the tests of a module share."""
    cluster = ProcessCluster(tmp_path_factory.mktemp("handshakes"), fork_server=fork_server)
    yield SecureCluster(cluster)
    cluster.close()


@pytest.fixture(scope="module")
def mutual(secured):
    return f"https://{secured.start(*secured.mutual_options).http_address}"


@pytest.fixture(scope="module")
def public(secured):
    return f"https://{secured.start(*secured.certificate_options).http_address}"


def on_ipv6(node):
    node.options += ("--haddr", f"[::1]:{node.http_port}", "--raddr", f"[::1]:{node.raft_port}")
    return node


@pytest.fixture(scope="module")
def ipv6_tls(secured):
    return f"https://[::1]:{started(on_ipv6(secured.node(*secured.mutual_options))).http_port}"


@pytest.fixture(scope="module")
def ipv6(secured):
    return f"http://[::1]:{started(on_ipv6(secured.node())).http_port}"


def tls_variables(secured):
    return {"HRAFT_CACERT": secured.ca, "HRAFT_CERT": secured.of_client.certificate, "HRAFT_KEY": secured.of_client.key}


def tls_options(secured):
    """The command, curl and etcdctl have the same names."""
    return ["--cacert", secured.ca, "--cert", secured.of_client.certificate, "--key", secured.of_client.key]


def hraft(secured, *words, variables=None, stdin=""):
    """Return the output of the command. Exit code 1 is that of doctor's warnings."""
    environment = {**secured.cluster.environment, **(variables or {})}
    command = [sys.executable, "-m", "hraft", *words]
    done = subprocess.run(command, env=environment, input=stdin, capture_output=True, text=True, timeout=2 * PATIENCE_SECONDS)
    assert done.returncode == (1 if "doctor" in words else 0), done.stdout + done.stderr
    return done.stdout


#: `put` uses the blocking driver, `doctor` and `top` use that of Twisted, and `bench` also opens connections of its own.
COMMANDS = {
    "put": (["--json", "put", "a", "1"], '"revision"'),
    "doctor": (["doctor"], "its certificate for HTTPS is valid"),
    "top": (["--json", "top", "--count", "1", "--seconds", "1"], '"nodes": 1, "silent": []'),
    "bench": (["--json", "bench", "--seconds", "0.5", "--clients", "1", "--keys", "1"], '"failed": 0'),
}


def curl(*words):
    """Return the status of a write with the token."""
    command = ["curl", "-sS", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", "-X", "PUT", "-d", "1", *words]
    return subprocess.check_output([*command, "-H", f"Authorization: Bearer {TOKEN}"], text=True, timeout=PATIENCE_SECONDS)
