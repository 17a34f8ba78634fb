"""The ways to connect that the manual names and that need further nodes or programs, with real sockets and real handshakes."""

import json
import os
import pty
import re
import socket
import subprocess
import sys
from urllib.request import urlopen

import pytest
import yaml

from hraft import BlockingClient, Credentials
from tests.support.handshakes import (
    COMMANDS,
    PASSWORD,
    TOKEN,
    USER,
    SecureCluster,
    curl,
    hraft,
    ipv6_tls,
    mutual,
    needs_ipv6,
    on_ipv6,
    public,
    secured,
    started,
    tls_options,
    tls_variables,
)
from tests.support.paths import ROOT
from tests.support.ports import free_ports
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.proxies import haproxy, needs_haproxy
from tests.support.requirements import needs_posix, needs_program

__all__ = ["ipv6_tls", "mutual", "public", "secured"]  # Fixtures.

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("may_block"), needs_posix]


# --- the command ------------------------------------------------------------------------------------


@pytest.mark.parametrize("name", ["doctor", "top"])
def test_a_command_with_options(secured, mutual, name):
    words, expected = COMMANDS[name]
    login = ["--user", USER, "--password-file", secured.password_file]
    assert expected in hraft(secured, "-e", mutual, *tls_options(secured), *login, *words)


@needs_ipv6
@pytest.mark.parametrize("name", ["put", "doctor", "bench"])
def test_a_command_with_variables_over_ipv6(secured, ipv6_tls, name):
    words, expected = COMMANDS[name]
    variables = {"HRAFT_ENDPOINTS": ipv6_tls, "HRAFT_TOKEN_FILE": secured.token_file, **tls_variables(secured)}
    assert expected in hraft(secured, *words, variables=variables)


@pytest.mark.parametrize("name", ["put", "bench"])
def test_a_command_with_the_authorities_of_the_system_and_a_token_from_stdin(secured, public, name):
    words, expected = COMMANDS[name]
    assert expected in hraft(
        secured, "-e", public, "--token-file", "-", *words, variables={"SSL_CERT_FILE": secured.ca}, stdin=TOKEN
    )


def test_a_command_asks_for_the_password_at_a_terminal(secured, public):
    terminal, of_command = pty.openpty()
    command = [sys.executable, "-m", "hraft", "-e", public, "--cacert", secured.ca, "--user", USER, "put", "a", "1"]
    # In a session of its own, the command cannot open the terminal of the tests.
    process = subprocess.Popen(
        command, stdin=of_command, stderr=of_command, env=secured.cluster.environment, start_new_session=True
    )
    try:
        shown = b""
        while not shown.endswith(b" ") or b"Password of ada:" not in shown:
            shown += os.read(terminal, 1000)
        os.write(terminal, f"{PASSWORD}\n".encode())
        assert 0 == process.wait(PATIENCE_SECONDS)
    finally:
        process.kill()
        process.wait()
        os.close(terminal)
        os.close(of_command)


# --- monitoring -------------------------------------------------------------------------------------


@needs_program("prometheus")
def test_prometheus_scrapes_with_the_lines_for_https_and_authentication(secured, public, tmp_path):
    text = (ROOT / "hraft" / "deploy" / "prometheus.yml").read_text("utf-8")
    text = re.sub(r"# (scheme|tls_config|basic_auth):", r"\1:", text)
    text = re.sub(r"targets: .*", f"targets: ['{public.removeprefix('https://')}']", text)
    replaced = {
        "/etc/hraft/ca.pem": secured.ca,
        "username: prometheus": f"username: {USER}",
        "/etc/prometheus/hraft.password": secured.password_file,
        "scrape_interval: 15s": "scrape_interval: 1s",
    }
    for old, new in replaced.items():
        assert old in text, old
        text = text.replace(old, new)
    (tmp_path / "prometheus.yml").write_text(text)
    address = f"127.0.0.1:{free_ports(1)[0]}"

    def readiness():
        try:
            with urlopen(f"http://{address}/api/v1/query?query=hraft_ready", timeout=PATIENCE_SECONDS) as response:
                return json.load(response)["data"]["result"]
        except OSError:
            return []

    command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={address}"]
    with subprocess.Popen(command, cwd=tmp_path) as process:
        try:
            [sample] = wait_until(readiness, "Prometheus has a metric of the node")
        finally:
            process.kill()
    assert ("main", "1") == (sample["metric"]["cluster"], sample["value"][1])


def health_check(secured, code, node):
    """Return the exit code of the health check of a container, whose node has another port here.

    The check runs behind a proxy that refuses all connections, because Docker copies its proxy variables into each container.
    """
    assert "11000" in code
    code = code.replace("11000", str(node.http_port)).replace("/etc/hraft/ca.pem", secured.ca)
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        proxy = f"http://127.0.0.1:{refusing.getsockname()[1]}"
        environment = {**os.environ, "http_proxy": proxy, "https_proxy": proxy, "no_proxy": "127.0.0.1"}
        return subprocess.run([sys.executable, "-c", code], env=environment, timeout=PATIENCE_SECONDS).returncode


def test_the_health_checks_of_the_containers(cluster):
    secured, folder = SecureCluster(cluster), ROOT / "docs" / "deploy"
    of_image = json.loads((folder / "Containerfile").read_text("utf-8").partition("CMD \\\n")[2].splitlines()[0])[-1]
    of_compose = yaml.safe_load((folder / "compose.yaml").read_text("utf-8"))["services"]["node0"]["healthcheck"]["test"][-1]
    assert 0 != health_check(secured, of_image, secured.start()), "no client could reach this node in a container"
    node = secured.node()
    node.options += ("--haddr", f":{node.http_port}")
    assert 0 == health_check(secured, of_image, started(node))
    assert 0 == health_check(secured, of_compose, secured.start(*secured.certificate_options))


# --- addresses to listen on -------------------------------------------------------------------------


@needs_program("curl")
@pytest.mark.parametrize("form", ["tcp", "tcp with --cert", "ssl", "unix", "unix with --cert"])
def test_an_endpoint_of_twisted(cluster, tmp_path_factory, form):
    secured, socket_path = SecureCluster(cluster), tmp_path_factory.mktemp("unix") / "http"  # The path must be short.
    node = secured.node(*(secured.certificate_options if "--cert" in form else ()))
    files = f"privateKey={secured.of_node.key}:certKey={secured.of_node.certificate}"
    endpoint = {
        "tcp": f"tcp:{node.http_port}:interface=127.0.0.1",
        "ssl": f"ssl:{node.http_port}:interface=127.0.0.1:{files}",
        "unix": f"unix:{socket_path}",
    }[form.split()[0]]
    node.options += ("--haddr", endpoint, "--haddr-adv", node.http_address)
    started(node)
    scheme = "http" if form in ("tcp", "unix") else "https"
    way = ["--unix-socket", str(socket_path)] if "unix" in form else []
    assert "200" == curl(*way, "--cacert", secured.ca, f"{scheme}://{node.http_address}/v1/kv/a")


@needs_haproxy
@needs_program("curl")
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_haproxy_endpoint_has_the_address_of_the_client(cluster, scheme):
    secured, log = SecureCluster(cluster), cluster.folder / "access"
    node = secured.node("--access-log", str(log), *(secured.certificate_options if scheme == "https" else ()))
    node.options += ("--haddr", f"haproxy:tcp:{node.http_port}:interface=127.0.0.1", "--haddr-adv", node.http_address)
    started(node)
    configuration = f"listen hraft\n bind {{address}}\n mode tcp\n server n0 127.0.0.1:{node.http_port} send-proxy"
    with haproxy(cluster, configuration) as proxy:
        assert "200" == curl("--interface", "127.0.0.2", "--cacert", secured.ca, f"{scheme}://{proxy.address}/v1/kv/a")
    assert wait_until(log.read_text, "the line of the request").startswith("127.0.0.2 ")


# --- between nodes ----------------------------------------------------------------------------------


def voters_count(secured, url):
    arguments = {"cacert": secured.ca, "cert": secured.of_client.certificate, "key": secured.of_client.key}
    with BlockingClient(url, credentials=Credentials.of_token(TOKEN), **arguments) as client:
        client.put("replicated", "yes")
        return sum(member.is_voter for member in client.cluster().members)


@pytest.mark.parametrize("family", ["ipv4", pytest.param("ipv6", marks=needs_ipv6)])
def test_a_node_joins_with_certificates_and_a_token(cluster, family):
    secured = SecureCluster(cluster)
    first, second = nodes = [secured.node(*secured.mutual_options, "--join-auth", secured.token_file) for _ in range(2)]
    address = first.http_address
    if family == "ipv6":
        for node in nodes:
            on_ipv6(node)
        address = f"[::1]:{first.http_port}"
    second.options += ("--join", address)
    started(first)
    started(second)
    wait_until(lambda: voters_count(secured, f"https://{address}") == 2, "both nodes vote")


def test_a_node_without_https_joins_with_a_shared_secret_a_password_and_the_authorities_of_the_system(cluster):
    secured = SecureCluster(cluster)
    secret = ("--raft-secret", secured.private_file("secret", "0123456789abcdef" * 4))
    url = f"https://{secured.start(*secret, *secured.certificate_options).http_address}"
    cluster.environment["SSL_CERT_FILE"] = secured.ca
    secured.start(*secret, "--join", url, "--join-auth", secured.login_file)
    wait_until(lambda: voters_count(secured, url) == 2, "both nodes vote")


@needs_haproxy
def test_the_raft_ports_can_be_unix_sockets_behind_a_proxy(cluster, tmp_path_factory):
    secured, folder = SecureCluster(cluster), tmp_path_factory.mktemp("unix")
    names = ("first", "second")
    configuration = "".join(
        f"listen {name}\n bind {{{name}_address}}\n mode tcp\n server node {folder / name}\n" for name in names
    )
    with haproxy(cluster, configuration) as proxy:
        first, second = (
            ("--raddr", f"unix:{folder / name}", "--raddr-adv", f"127.0.0.1:{proxy.ports[f'{name}_address']}") for name in names
        )
        address = secured.start(*first).http_address
        secured.start(*second, "--join", address, "--join-auth", secured.token_file)
        wait_until(lambda: voters_count(secured, f"http://{address}") == 2, "both nodes vote")
