"""Nodes of hraft 0.10, which checks --require-auth only at its own start, and new nodes join each other."""

import pytest

from hraft.auth.users import hash_token, line_of
from hraft.kv.users import User
from tests.releases import ask, unpack_source
from tests.support.processes import PATIENT


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return unpack_source("0.10.0", tmp_path_factory.mktemp("release"))


@pytest.mark.parametrize("marker", [(), ("--require-auth",)], ids=["without_marker", "with_marker"])
@pytest.mark.parametrize("old_side", ["member", "joiner"])
def test_a_node_joins_with_and_without_auth_if_one_side_is_old(cluster, release, tmp_path, old_side, marker):
    for name, content in (("users", line_of(User("ada", "admin", tokens=(hash_token("secret"),)))), ("token", b"secret")):
        (tmp_path / name).touch(0o600)
        (tmp_path / name).write_bytes(content)
    secure = ("--auth", f"file:{tmp_path}/users", *marker)
    cluster.release = release if old_side == "member" else None
    [member] = cluster.start(1, *secure, *PATIENT)
    assert 200 == ask(member, "secret", "PUT", "/v1/kv/colour", b"green")[0]

    cluster.release = release if old_side == "joiner" else None
    for options in (secure, ()):
        node = cluster.node(*options, *PATIENT, "--join-auth", f"{tmp_path}/token", join=[member])
        node.start().wait_until_started()
        assert ["green"] == [kv["value"] for kv in ask(node, "secret", "GET", "/v1/kv")[1]["kvs"]]
