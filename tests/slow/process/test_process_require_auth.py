"""A node that has run with --require-auth never serves without a login."""

import pytest

from hraft.auth.users import hash_token, line_of
from hraft.kv.users import User


@pytest.fixture
def secure(tmp_path):
    for name, content in (("users", line_of(User("ada", "admin", tokens=(hash_token("secret"),)))), ("token", b"secret")):
        (tmp_path / name).touch(0o600)
        (tmp_path / name).write_bytes(content)
    return "--auth", f"file:{tmp_path}/users", "--require-auth"


def test_a_forgotten_option_stops_the_start_until_the_marker_is_deleted(cluster, secure, tmp_path):
    first = cluster.node(*secure).start().wait_until_started()
    node = cluster.node(*secure, "--join-auth", f"{tmp_path}/token", join=[first]).start().wait_until_started()
    node.kill()
    marker = node.directory / "require-auth.json"
    for node.options in ((), ("--require-auth",)):
        assert 78 == node.start().wait_for_exit()
        assert "pass --auth" in node.log_of_process()
        assert f"delete {marker}" in node.log_of_process()
    marker.unlink()
    node.options, node.join = (), []
    assert 200 == node.start().wait_until_started().ask("GET", "/v1/kv").status


@pytest.mark.parametrize("options", [(), ("--auth", "file:missing")])
def test_a_start_without_users_fails_and_leaves_no_marker(cluster, options):
    node = cluster.node("--require-auth", *options)
    assert 78 == node.start().wait_for_exit()
    assert not (node.directory / "require-auth.json").exists()
