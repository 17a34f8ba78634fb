"""Real nodes with TLS between nodes and for clients, with certificates as in docs/operate/security.md#tls."""

import http.client
import json
import shlex
import signal
import socket
import ssl
import subprocess
import sys
from contextlib import ExitStack, closing, suppress
from itertools import product
from pathlib import Path

import pytest

from hraft import BlockingClient, read_credentials
from hraft.auth.users import hash_token
from tests.support import certificates
from tests.support.client_threads import in_thread
from tests.support.pages import first_block
from tests.support.processes import PATIENCE_SECONDS, PATIENT, Node, ProcessCluster, wait_until

pytestmark = pytest.mark.integration


@pytest.fixture
def secured(cluster: ProcessCluster) -> ProcessCluster:
    """A cluster whose certificates are in certs/, created with the commands of the page."""
    for line in first_block("operate/security.md", "TLS").strip().splitlines():
        hraft(cluster, *shlex.split(line)[1:])
    folder = cluster.folder / "certs"
    cluster.context = ssl.create_default_context(cafile=str(folder / "ca.pem"))
    cluster.context.load_cert_chain(folder / "ops.pem", folder / "ops-key.pem")
    cluster.certificates_of = lambda node: options(folder / node.name, folder / "ca.pem")
    return cluster


def options(certificate: Path, ca: Path) -> list[str]:
    """Return the options of a node, as on the page."""
    return [f"--cert={certificate}.pem", f"--key={certificate}-key.pem", f"--cacert={ca}", f"--client-cacert={ca}"]


def hraft(cluster: ProcessCluster, *words: str) -> subprocess.CompletedProcess[str]:
    """Run the hraft command in the directory of the cluster."""
    command = [sys.executable, "-m", "hraft", *words]
    done = subprocess.run(command, cwd=cluster.folder, env=cluster.environment, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done


def shown(node: Node, cluster: ProcessCluster) -> int:
    """Return the serial number of the certificate that a node uses for new clients."""
    assert cluster.context is not None
    plain = socket.create_connection(("localhost", node.http_port), PATIENCE_SECONDS)
    with cluster.context.wrap_socket(plain, server_hostname="localhost") as connection:
        found = connection.getpeercert()
    assert found is not None
    return int(str(found["serialNumber"]), 16)


def refused(node: Node, context: ssl.SSLContext) -> bool:
    """Return whether a client with these credentials gets no response over HTTPS."""
    connection = http.client.HTTPSConnection("localhost", node.http_port, timeout=PATIENCE_SECONDS, context=context)
    try:
        connection.request("GET", "/status")
        connection.getresponse()
    except OSError:
        return True
    finally:
        connection.close()
    return False


@pytest.mark.scenario("O18")
def test_a_cluster_under_tls(secured: ProcessCluster) -> None:
    """The cluster works with TLS and survives a killed node, and clients without a certificate are rejected."""
    nodes = secured.start(3, "--no-forward", *PATIENT)
    secured.write("a", "1")
    leader = secured.leader()
    leader.kill()
    secured.write("b", "2")
    leader.start().wait_until_started()
    for node in nodes:
        node.wait_for_value("a", "1")
        node.wait_for_value("b", "2")
    follower = secured.followers()[0]
    reply = follower.set("c", "3")
    assert reply.headers["x-hraft-leader"] == f"https://{secured.leader().http_address}"
    folder = secured.folder / "certs"
    assert refused(follower, ssl.create_default_context(cafile=str(folder / "ca.pem"))), "no certificate was needed"
    assert refused(follower, ssl.create_default_context()), "the node's authority was known"
    plain = http.client.HTTPConnection("localhost", follower.http_port, timeout=PATIENCE_SECONDS)
    plain.request("GET", "/status")
    assert "This port requires HTTPS" in plain.getresponse().read().decode()
    plain.close()
    # The raft port, without a certificate and without TLS.
    for hello in (b"\0\x05hello", b"\x16\x03\x01"):
        with socket.create_connection(("localhost", follower.raft_port), PATIENCE_SECONDS) as stranger:
            stranger.sendall(hello)
            with suppress(ConnectionError):
                while stranger.recv(1000):
                    pass
    credentials = ("--cacert", "certs/ca.pem", "--cert", "certs/ops.pem", "--key", "certs/ops-key.pem")
    where = ("-e", f"https://{nodes[1].http_address}", *credentials)
    hraft(secured, *where, "put", "d", "4")
    assert hraft(secured, *where, "get", "d").stdout == "4\n"
    assert f"https://{nodes[0].http_address}" in hraft(secured, *where, "members").stdout
    hraft(secured, *where, "backup", "b.backup")
    assert not any("Traceback" in node.log() for node in nodes)


@pytest.mark.scenario("O19")
def test_a_certificate_is_renewed_while_running(secured: ProcessCluster) -> None:
    """SIGHUP reloads certificates immediately; invalid files change nothing, and connections between nodes stay open."""
    nodes = secured.start(3, *PATIENT)
    leader, (node, _) = secured.leader_and_followers()
    before = shown(node, secured)
    folder = secured.folder / "certs"
    hraft(secured, "certs", "node", "certs", "new", "--host", "localhost")
    (folder / "new.pem").replace(folder / f"{node.name}.pem")
    node.send_signal(signal.SIGHUP)
    words = "could not reload the certificates, continuing with the old ones"
    wait_until(lambda: node.log().count(words) >= 2, "the old key is refused, for both ports")
    assert shown(node, secured) == before
    (folder / "new-key.pem").replace(folder / f"{node.name}-key.pem")
    node.send_signal(signal.SIGHUP)
    wait_until(lambda: shown(node, secured) != before, "the new certificate is shown")
    secured.write("a", "1")
    node.wait_for_value("a", "1")
    assert secured.leader() is leader
    assert not any(" lost " in each.log() for each in nodes), "a connection between nodes was lost"


@pytest.mark.scenario("O18")
def test_a_node_that_does_not_belong(secured: ProcessCluster) -> None:
    """A node with a certificate of another authority is rejected with a reason; with an expired one it does not start."""
    [first] = secured.start(1)
    right = secured.certificates_of
    good = right(first)
    other = certificates.node("localhost", by="other")
    of_another = [f"--cert={other.certificate}", f"--key={other.key}", f"--cacert={certificates.ca('other')}"]
    secured.certificates_of = lambda node: of_another if node is not first else good
    stranger = secured.node(join=[first]).start()
    wait_until(lambda: "the certificate was issued by an unknown authority" in stranger.log() + first.log(), "it is said why")
    assert not stranger.says_started()
    assert [member["id"] for member in first.ask("GET", "/v1/cluster").json()["members"]] == [first.node_id]
    stranger.kill()
    old = certificates.expired("localhost")
    secured.certificates_of = lambda node: [f"--cert={old.certificate}", f"--key={old.key}", *good[2:]]
    late = secured.node(join=[first])
    assert not late.comes_up()
    assert f"hraft: --cert {old.certificate}: it expired at " in late.log()
    assert "Traceback" not in first.log() + late.log() + stranger.log()


@in_thread
def test_a_write_with_a_revoked_token_gets_its_refusal(cluster: ProcessCluster) -> None:
    """A client reads its token file again only after a 401. Each node first asks the leader whether a token is new."""

    def write_secret(path: Path, text: str) -> None:
        path.with_suffix(".new").touch(0o600)
        path.with_suffix(".new").write_text(text)
        path.with_suffix(".new").replace(path)

    users, admin, token, old = (cluster.folder / name for name in ("users", "admin", "token", "old"))
    write_secret(admin, "hraft_" + "t" * 43)
    write_secret(users, json.dumps({"user": "admin", "role": "admin", "tokens": [hash_token(admin.read_text())]}))
    made, context = certificates.node("localhost"), ssl.create_default_context(cafile=certificates.ca())
    cluster.context = context
    cluster.certificates_of = lambda node: [f"--cert={made.certificate}", f"--key={made.key}", f"--cacert={certificates.ca()}"]
    nodes = cluster.start(2, "--auth", f"file:{users}", "--join-auth", str(admin), *PATIENT)
    urls = [f"https://localhost:{node.http_port}" for node in nodes]
    cluster.environment.update(HRAFT_ENDPOINTS=",".join(urls), HRAFT_CACERT=certificates.ca(), HRAFT_TOKEN_FILE=str(admin))
    hraft(cluster, "users", "add", "web", "--role", "write", "--no-password")
    write_secret(token, hraft(cluster, "users", "token", "web").stdout)
    sizes = (1, 5_000, 20_000, 60_000, 100_000)
    with ExitStack() as stack:
        # Each client makes a single attempt, so a retry cannot hide a lost refusal.
        options = {"cacert": certificates.ca(), "idempotent": False}
        clients = {
            (url, size): stack.enter_context(BlockingClient(url, credentials=read_credentials(token), **options))
            for url in urls
            for size in sizes
        }
        for client in clients.values():
            client.put("a", "1")
        write_secret(old, token.read_text())
        write_secret(token, hraft(cluster, "users", "token", "web").stdout)
        hraft(cluster, "users", "token", "web", "--revoke-file", str(old))
        for (_, size), client in clients.items():
            client.put("a", "x" * size)
    for node, size in product(nodes, sizes):
        with closing(http.client.HTTPSConnection("localhost", node.http_port, timeout=PATIENCE_SECONDS, context=context)) as web:
            web.request("PUT", "/v1/kv/a", b"x" * size, {"Authorization": f"Bearer {old.read_text().strip()}"})
            assert 401 == web.getresponse().status
