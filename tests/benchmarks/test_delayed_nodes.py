"""The real nodes of `python -m benchmarks compare --round-trip-ms`."""

import json
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from benchmarks import latencies
from benchmarks.latency_calls import ROWS
from benchmarks.network import Network
from benchmarks.systems import Hraft
from tests.support import certificates
from tests.support.processes import PATIENCE_SECONDS, PATIENT
from tests.support.requirements import needs_linux

pytestmark = pytest.mark.long


@needs_linux
@pytest.mark.parametrize("has_tls", [False, True])
def test_nodes_advertise_only_their_proxies_and_serve_all_rows(tmp_path, has_tls):
    system = Hraft("hraft", tmp_path)
    system.cacert = certificates.ca() if has_tls else None
    system.options += PATIENT
    with closing(Network(1.5)) as network:
        system.expose = network.expose
        try:
            system.start(2)
            assert [True, False] == [system.is_leader(port) for port in system.client_ports]
            with closing(system.connect(system.port, PATIENCE_SECONDS)) as connection:
                connection.request("POST", "/v3/cluster/member/list", "{}", system.headers)
                members = json.load(connection.getresponse())["members"]
            rows = list(latencies.measure([system], list(ROWS), rounds_count=1, seconds=0))
        finally:
            system.stop()
    advertised = {urlsplit(url).port for member in members for url in member["clientURLs"] + member["peerURLs"]}
    assert set(system.listening_ports) == advertised
    assert advertised.isdisjoint(system.listening_ports.values())
    assert list(ROWS) == [row.call for row in rows]
