"""With `--production`, both kinds of fixtures lead to a cluster that is like production's."""

import json
import os
import socket
from urllib.parse import urlsplit

import pytest

from hraft import BlockingClient
from hraft.client.errors import ClientError, Compacted, Forbidden, LoginNeeded
from tests.support import real_node
from tests.support.production_cluster import NODES_COUNT

pytestmark = [pytest.mark.long, pytest.mark.only_in_production, pytest.mark.usefixtures("may_block")]

node = real_node.node


def check_cluster(url, monkeypatch):
    host = socket.gethostname().lower()
    assert ("https", host) == (urlsplit(url).scheme, urlsplit(url).hostname)
    with BlockingClient() as client:
        members = json.loads(client.ask("GET", "/status").body)["voters"]
        assert [host] * NODES_COUNT == [member["address"].rpartition(":")[0] for member in members]
        assert 0 == client.count()
        assert client.put("a", "1").revision > 2**40
        with pytest.raises(Compacted), client.watch("earlier", since=1) as watch:
            next(watch)
        with pytest.raises(Forbidden):
            client.snapshot(lambda piece: None)
    monkeypatch.delenv("HRAFT_TOKEN_FILE")
    with BlockingClient(url) as client, pytest.raises(LoginNeeded):
        client.get("a")
    monkeypatch.delenv("HRAFT_CACERT")
    with BlockingClient(url) as client, pytest.raises(ClientError, match="certificate"):
        client.get("a")


def test_hraft_node_has_host_names_tls_users_large_revisions_and_a_compacted_history(hraft_node, monkeypatch):
    check_cluster(hraft_node.url, monkeypatch)


def test_the_node_of_a_module_has_the_same_properties(node, monkeypatch):
    check_cluster(node.url, monkeypatch)


def test_the_tests_do_not_run_as_root(node):
    assert 0 not in (os.getuid(), os.geteuid(), os.getgid(), *os.getgroups())
