"""Each form of request, at each pair of a receiver and a leader, in a cluster with nodes of the previous release and this one.

The outcome is that of a cluster of this version, or a refusal that has changed nothing. Exactly those forms are refused that
need a feature level above that of the previous release.
Calls over gRPC are not sent: they make the same plans as those of etcd's gateway.
"""

from contextlib import closing

import pytest

from hraft.auth.users import hash_token, line_of
from hraft.feature_level import PEER_LEVEL
from hraft.kv.commands import level_of
from hraft.kv.users import User
from tests.releases import PREVIOUS, ask, unpack_source
from tests.support.processes import PATIENT, ProcessCluster, wait_until
from tests.system.upgrades.generated_forms import form_of, generated
from tests.system.upgrades.outcomes import ROOT_TOKEN, Sender
from tests.system.upgrades.route_forms import NEW_LEVEL_FORMS, ROUTE_FORMS

pytestmark = pytest.mark.integration


def all_forms():
    return {**ROUTE_FORMS, **{repr(each.command): form_of(each.command) for each in generated()}}


def names_of_new_level():
    return {*NEW_LEVEL_FORMS, *(repr(each.command) for each in generated() if level_of(each.command) > PEER_LEVEL)}


def options(folder):
    """Return the options of all nodes. The routes for users need authentication."""
    users, secret = folder / "users", folder / "secret"
    for path, data in ((users, line_of(User("root", "admin", tokens=(hash_token(ROOT_TOKEN),)))), (secret, ROOT_TOKEN.encode())):
        path.touch(0o600)
        path.write_bytes(data)
    return (*PATIENT, "--inmem", "--auth", f"file:{users}", "--join-auth", str(secret))


@pytest.fixture(scope="module")
def expected(tmp_path_factory, fork_server):
    """The outcome of each form in a cluster of this version."""
    folder = tmp_path_factory.mktemp("upgraded")
    with closing(ProcessCluster(folder, fork_server=fork_server)) as cluster:
        [node] = cluster.start(1, *options(folder))
        with closing(Sender(node)) as sender:
            return {name: sender.outcome(form, node) for name, form in all_forms().items()}


def is_upgrade_needed(status, body):
    """etcd's API has no code for this error, only its text."""
    if not isinstance(body, dict):
        return False
    is_etcd_error = status == 400 and "run the new version" in body.get("message", "")
    return is_etcd_error or (status, body.get("code")) == (409, "upgrade_needed")


def is_refused_by_leader(status, body):
    """A follower gets only the text of the leader's UpgradeNeeded, and reports it as a bad command."""
    code = body.get("code") if isinstance(body, dict) else None
    return (status, code) == (400, "bad_command") or is_upgrade_needed(status, body)


def is_unsupported(status, body):
    """Return whether an earlier release does not know a route, a parameter or a field, or its leader refuses the command."""
    code = body.get("code") if isinstance(body, dict) else "not_found"
    refusals = {(404, "not_found"), (405, "method_not_allowed"), (400, "bad_request"), (400, "bad_body"), (400, "bad_command")}
    return (status, code) in refusals or is_upgrade_needed(status, body)


def make_leader(node, nodes):
    status, body = ask(node, ROOT_TOKEN, "POST", "/v1/cluster/transfer", {"to": node.node_id})
    assert 200 == status, body
    for each in nodes:
        wait_until(
            lambda each=each: ask(each, ROOT_TOKEN, "GET", "/status")[1]["leader"]["id"] == node.node_id, "all know the leader"
        )


def test_the_generated_forms_succeed_if_their_commands_do(expected):
    """Otherwise they would compare nothing but errors."""
    accepted = [repr(each.command) for each in generated() if not each.is_rejected]
    assert {} == {name: expected[name].responses for name in accepted if expected[name].responses[0][0] >= 300}


def test_the_forms_of_the_new_level_succeed_in_an_upgraded_cluster(expected):
    assert dict.fromkeys(NEW_LEVEL_FORMS, 200) == {name: expected[name].responses[0][0] for name in NEW_LEVEL_FORMS}


@pytest.mark.scenario("O15")
def test_each_form_has_the_new_outcome_or_is_refused(cluster, expected, tmp_path):
    shared = options(tmp_path)
    cluster.release = unpack_source(PREVIOUS, tmp_path / "release")
    [old] = cluster.start(1, *shared)
    cluster.release = None
    new, other_new = (cluster.node(*shared, join=[old]).start().wait_until_started() for _ in range(2))
    pairs = {
        "old to old": (old, old),
        "new to old": (new, old),
        "old to new": (old, new),
        "new to new": (other_new, new),
        "new to itself": (new, new),
    }
    forms, differences = all_forms(), {}
    refused = {pair: set() for pair in pairs}
    with closing(Sender(old)) as sender:
        for pair, (receiver, leader) in pairs.items():
            make_leader(leader, cluster.nodes)
            sender.use_leader(leader)
            for name, form in forms.items():
                responders = (receiver, leader) if "redirect" in form[0].path else (receiver,)
                if old in responders:
                    is_refusal = is_unsupported
                elif leader in responders:
                    is_refusal = is_upgrade_needed
                else:
                    is_refusal = is_refused_by_leader
                outcome = sender.outcome(form, receiver, is_refusal)
                if outcome == expected[name]:
                    continue
                if is_refusal(*outcome.responses[0]) and outcome.state == sender.prepared_state:
                    refused[pair].add(name)
                else:
                    differences[pair, name] = outcome
    reports = [
        f"{pair}: {name}\n  expected: {expected[name]}\n  found:    {outcome}" for (pair, name), outcome in differences.items()
    ]
    assert not reports, "\n".join(reports)
    assert dict.fromkeys(pairs, names_of_new_level()) == refused
