"""Real nginx and haproxy before the nodes of a test.

with nginx(cluster, plain_nginx(node)) as proxy:
    client = BlockingClient([proxy.url])
"""

import os
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.ports import free_ports
from tests.support.processes import Node, ProcessCluster, wait_until
from tests.support.requirements import needs

_PATH = os.pathsep.join([os.environ.get("PATH", ""), "/usr/sbin"])
NGINX, HAPROXY = shutil.which("nginx", path=_PATH), shutil.which("haproxy", path=_PATH)
needs_nginx = needs("nginx", NGINX, "on Debian: apt-get install nginx")
needs_haproxy = needs("haproxy", HAPROXY, "on Debian: apt-get install haproxy")

#: In a configuration, `{address}` and names like `{grpc_address}` each stand for 127.0.0.1 with a free port.
_PLACEHOLDER = re.compile(r"\{(\w*address)\}")


@dataclass(frozen=True)
class Proxy:
    """A running proxy."""

    #: The port of each placeholder.
    ports: dict[str, int]
    log_path: Path

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.ports['address']}"

    @property
    def url(self) -> str:
        return f"http://{self.address}"

    def log(self) -> str:
        return self.log_path.read_text("utf-8", "replace")


def plain_nginx(node: Node) -> str:
    """The shortest configuration of nginx, with all of its defaults."""
    return f"server {{ listen {{address}}; location / {{ proxy_pass http://127.0.0.1:{node.http_port}; }} }}"


def nginx(cluster: ProcessCluster, configuration: str, name: str = "nginx") -> AbstractContextManager[Proxy]:
    """Run nginx with this content of its `http` block. Its log has errors and requests."""
    folders = "".join(f"{kind}_temp_path {name}-{kind};\n" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    # A single process keeps the user of the test, and leaves no workers behind.
    whole = (
        f"daemon off;\nmaster_process off;\npid {name}.pid;\nerror_log stderr warn;\nevents {{}}\n"
        f"http {{\naccess_log {name}.log;\n{folders}{configuration}\n}}\n"
    )
    return _running(cluster, name, whole, [str(NGINX), "-p", str(cluster.folder), "-e", "stderr", "-c"])


def haproxy(cluster: ProcessCluster, configuration: str, name: str = "haproxy") -> AbstractContextManager[Proxy]:
    """Run haproxy with this configuration file."""
    return _running(cluster, name, f"{configuration}\n", [str(HAPROXY), "-db", "-n", "400", "-f"])


@contextmanager
def _running(cluster: ProcessCluster, name: str, configuration: str, command: list[str]) -> Iterator[Proxy]:
    names = sorted(set(_PLACEHOLDER.findall(configuration)))
    proxy = Proxy(dict(zip(names, free_ports(len(names)), strict=True)), cluster.folder / f"{name}.log")
    path = cluster.folder / f"{name}.conf"
    path.write_text(_PLACEHOLDER.sub(lambda found: f"127.0.0.1:{proxy.ports[found[1]]}", configuration))
    with proxy.log_path.open("ab") as log:
        process = subprocess.Popen([*command, str(path)], cwd=cluster.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:
        wait_until(lambda: process.poll() is not None or all(map(_is_listening, proxy.ports.values())), f"{name} listens")
        assert process.poll() is None, proxy.log()
        yield proxy
    finally:
        process.kill()
        process.wait()


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
