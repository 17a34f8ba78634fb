"""The proxies of docs/deploy before real nodes with TLS. Only addresses and the paths of files are replaced."""

import re
import ssl
from contextlib import AbstractContextManager

import pytest

from tests.support import certificates
from tests.support.paths import ROOT
from tests.support.processes import ProcessCluster
from tests.support.proxies import Proxy, haproxy, needs_haproxy, needs_nginx, nginx

FILES = {"nginx": "nginx.conf", "haproxy": "haproxy.cfg"}
KINDS = [pytest.param("nginx", marks=needs_nginx), pytest.param("haproxy", marks=needs_haproxy)]


def documented_proxy(cluster: ProcessCluster, kind: str, nodes_count: int = 1) -> AbstractContextManager[Proxy]:
    """Start the nodes, and return their proxy. A single node stands for all three, and redirects no client past the proxy."""
    made, ca = certificates.node("localhost", "127.0.0.1", "hraft.example"), certificates.ca()
    cluster.context = ssl.create_default_context(cafile=ca)
    cluster.certificates_of = lambda _: [f"--cert={made.certificate}", f"--key={made.key}", f"--cacert={ca}"]
    nodes = cluster.start(nodes_count, "--inmem")
    files = {"ca.pem": ca, "proxy.pem": made.certificate, "proxy-key.pem": made.key}
    configuration = (ROOT / "docs" / "deploy" / FILES[kind]).read_text("utf-8")
    without_comments = re.sub(r"(?m)^ *#.*\n", "", configuration)
    text, count = re.subn(r":?\b443\b", "{address}", without_comments)
    assert count == 1
    text = re.sub(r"n(\d)\.example:11000", lambda found: f"127.0.0.1:{nodes[int(found[1]) % nodes_count].http_port}", text)
    text = re.sub(rf"/etc/{kind}/([\w.-]+)", lambda found: files[found[1]], text)
    return (nginx if kind == "nginx" else haproxy)(cluster, text)
