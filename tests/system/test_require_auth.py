"""A node that has run with --auth never serves without a login. Neither does a node that gets its data."""

import shutil

import pytest
from click.testing import CliRunner

from hraft.auth.users import hash_token, line_of
from hraft.cli import main
from hraft.kv.users import User
from tests.releases import ask
from tests.support.processes import PATIENT, wait_until

pytestmark = pytest.mark.integration


@pytest.fixture
def secure(tmp_path):
    for name, content in (("users", line_of(User("ada", "admin", tokens=(hash_token("secret"),)))), ("token", b"secret")):
        (tmp_path / name).touch(0o600)
        (tmp_path / name).write_bytes(content)
    return "--auth", f"file:{tmp_path}/users"


@pytest.fixture
def login(secure, tmp_path):
    return "--join-auth", f"{tmp_path}/token"


def test_a_forgotten_option_stops_the_start_until_the_marker_is_deleted(cluster, secure, tmp_path):
    first = cluster.node(*secure).start().wait_until_started()
    node = cluster.node(*secure, "--join-auth", f"{tmp_path}/token", join=[first]).start().wait_until_started()
    node.kill()
    marker = node.directory / "require-auth.json"
    node.options = ()
    assert 78 == node.start().wait_for_exit()
    assert "pass --auth" in node.log_of_process()
    assert f"delete {marker}" in node.log_of_process()
    marker.unlink()
    node.options, node.join = (), []
    assert 200 == node.start().wait_until_started().ask("GET", "/v1/kv").status


@pytest.mark.parametrize("options", [("--require-auth",), ("--auth", "file:missing")])
def test_a_start_without_users_fails_and_leaves_no_marker(cluster, options):
    node = cluster.node(*options)
    assert 78 == node.start().wait_for_exit()
    assert not (node.directory / "require-auth.json").exists()


def member_ids(node):
    return {member["id"] for member in ask(node, "secret", "GET", "/v1/cluster")[1]["members"]}


def assert_refused(node):
    assert not node.comes_up()
    assert 78 == node.wait_for_exit()
    assert "pass --auth" in node.log_of_process()
    assert "Traceback" not in node.log_of_process()


@pytest.mark.parametrize("options", [(), ("--application",)])
def test_a_recovered_node_needs_auth_only_if_the_old_node_did(cluster, secure, tmp_path, options):
    node = cluster.node(*secure).start().wait_until_started()
    node.kill()
    old = node.directory
    node.directory, node.options = tmp_path / "recovered", ()
    CliRunner().invoke(main, ["recover", str(old), str(node.directory), *options])
    assert_refused(node)
    node.options = secure
    assert 401 == node.start().wait_until_started().ask("GET", "/v1/kv").status
    node.kill()

    (old / "require-auth.json").unlink()
    node.directory, node.options = tmp_path / "open", ()
    CliRunner().invoke(main, ["recover", str(old), str(node.directory), *options])
    assert node.comes_up()


@pytest.mark.parametrize("options", [(), ("--inmem",)])
def test_a_new_node_joins_only_with_auth(cluster, secure, login, options):
    first = cluster.node(*secure, *options).start().wait_until_started()
    node = cluster.node(*login, join=[first])
    assert_refused(node)
    assert_refused(node)
    assert {first.node_id} == member_ids(first)
    node.options += secure
    assert 401 == node.start().wait_until_started().ask("GET", "/v1/kv").status


def test_a_replacement_needs_auth(cluster, secure, login):
    first, _, node = cluster.start(3, *secure, *login, *PATIENT)
    node.kill()
    shutil.rmtree(node.directory)
    assert 200 == ask(first, "secret", "POST", f"/v1/cluster/members/{node.node_id}/replace")[0]
    node.options = login
    assert_refused(node)
    assert node.node_id not in member_ids(first)


def test_a_replacement_that_has_tried_to_join_before_needs_auth(cluster, secure, login):
    """Its directory has a member id that differs from its name. After other refusals, such a node exits with 1."""
    _, _, node = cluster.start(3, *secure, *login, *PATIENT)
    node.kill()
    shutil.rmtree(node.directory)
    node.options = (*secure, *login)
    assert 1 == node.start().wait_for_exit()
    node.options = login
    assert_refused(node)


def test_only_members_with_data_start_without_auth_while_logins_are_turned_on(cluster, secure, login):
    first, voter = cluster.start(2, *login)
    replica = cluster.node("--learner", *login, join=[first]).start().wait_until_started()
    in_memory = cluster.node("--learner", "--inmem", *login, join=[first]).start().wait_until_started()
    first.terminate()
    first.options = secure
    first.start().wait_until_started()
    for node in (voter, replica):
        node.terminate()
        assert node.comes_up()
    replica.terminate()
    replica.options = login  # Without --learner, the replica takes the path of a node that still has to join.
    assert replica.comes_up()
    in_memory.kill()
    assert_refused(in_memory)


@pytest.mark.parametrize("without_auth", ["a", "c"])
def test_a_first_start_refuses_the_node_whose_option_was_forgotten(cluster, secure, login, without_auth):
    """Node a creates the cluster, so it joins through no member."""
    nodes = {name: cluster.node("--id", name, "--bootstrap-expect", "3", *login) for name in "abc"}
    for name, node in nodes.items():
        node.join = list(nodes.values())
        if name != without_auth:
            node.options += secure
        node.start()
    refused = nodes[without_auth]
    assert 78 == refused.wait_for_exit()
    assert "pass --auth" in refused.log_of_process()
    refused.options += secure
    refused.start()
    for node in nodes.values():
        node.wait_until_started()
    wait_until(lambda: nodes.keys() == member_ids(nodes["a"]), "all nodes are members")


def test_a_node_that_is_recovered_from_a_store_with_users_needs_auth(cluster, secure, tmp_path):
    """A directory that has last run with an earlier release may have no marker."""
    node = cluster.node(*secure).start().wait_until_started()
    added = CliRunner().invoke(
        main,
        ["-e", node.http_address, "--token-file", f"{tmp_path}/token", "users", "add", "web", "--role=read", "--no-password"],
    )
    assert 0 == added.exit_code
    node.terminate()
    old = node.directory
    (old / "require-auth.json").unlink()
    node.directory, node.options = tmp_path / "recovered", ()
    CliRunner().invoke(main, ["recover", str(old), str(node.directory)])
    assert_refused(node)
