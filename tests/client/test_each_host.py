"""One checking program in each host of the client, directly and behind nginx."""

import pytest

from tests.client.hosts import HOSTS, NEEDS, judge, running_cases

pytestmark = [pytest.mark.long, *NEEDS]


@pytest.mark.parametrize("route", ["direct", "nginx"])
@pytest.mark.parametrize("host", HOSTS)
def test_values_holders_and_exits_are_right(cluster, may_block, record_property, host, route):
    counts = judge(cluster, host, has_proxy=route == "nginx", steps_count=60 if host == "script" else 300)
    record_property("notes", dict(counts))


@pytest.fixture(scope="module")
def run(tmp_path_factory, fork_server):
    with running_cases(tmp_path_factory.mktemp("cases"), fork_server) as run:
        yield run


@pytest.mark.parametrize("kind", ["threads", "gevent"])
@pytest.mark.parametrize(
    "case",
    [
        "stalled_renewal {node}",
        *(f"handler_closes {what}" for what in ("watch", "client")),
        *(f"handler_ends_campaign {how}" for how in ("resign", "close")),
        *(f"handler_gives_back_and_exits {what}" for what in ("election", "lock", "lease")),
        *(f"unfinished_generator {what}" for what in ("lock", "once", "lease", "watch", "mirror")),
        *(f"exit_during {what}" for what in ("model", "closed_model", "on_change", "closed_on_change", "on_lost")),
        *(f"exit_hook {when}" for when in ("first", "last")),
        "destructor_closes",
        "endless_callback",
    ],
)
def test_a_program_can_close_or_end_at_a_bad_moment(run, kind, case):
    run(f"{kind} {case}")


def test_many_signals_in_one_thread_do_not_disturb_the_writes_of_others(run):
    run("threads signals_beside_writers 1000", "direct")


def test_a_time_limit_at_the_grant_leaves_no_lock(run):
    run("threads limits_at_the_grant 100", "direct")
