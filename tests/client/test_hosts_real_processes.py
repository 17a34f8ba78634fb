"""The blocking client in programs that fork, get signals and end. `tests/client/test_each_host.py` has all hosts and cases."""

import pytest

from tests.client.hosts import NEEDS, judge, running_cases

pytestmark = [pytest.mark.integration, pytest.mark.edge, *NEEDS]


@pytest.fixture(scope="module")
def run(tmp_path_factory, fork_server):
    with running_cases(tmp_path_factory.mktemp("cases"), fork_server) as run:
        yield run


def test_values_holders_and_exits_are_right_under_gevent_behind_nginx(cluster, may_block):
    judge(cluster, "gunicorn-gevent", has_proxy=True, steps_count=100)


def test_no_greenlet_runs_in_a_subprocess(run):
    run("gevent subprocesses")


def test_greenlets_in_a_child_leave_the_connections_and_locks_to_the_parent(run):
    run("gevent fork_during_calls", "direct")


def test_a_worker_can_patch_after_the_thread_of_a_mirror_has_started(run):
    run("threads patch_after_fork", "direct")


def test_a_greenlet_can_close_a_mirror_behind_a_proxy(run):
    run("gevent end_of_mirror")


@pytest.mark.parametrize(
    "case", ["threads handler_closes watch", "gevent handler_ends_campaign close", "gevent handler_gives_back_and_exits election"]
)
def test_a_signal_handler_can_close_and_resign(run, case):
    run(case)


def test_signals_in_one_thread_do_not_disturb_the_writes_of_others(run):
    run("threads signals_beside_writers 100", "direct")


def test_a_script_ends_although_a_generator_holds_a_lock(run):
    run("threads unfinished_generator lock")


@pytest.mark.parametrize("what", ["model", "closed_on_change"])
def test_the_exit_waits_for_code_of_the_program_in_a_thread_of_the_client(run, what):
    run(f"threads exit_during {what}")


def test_a_hook_of_the_exit_can_use_the_client(run):
    run("threads exit_hook last")
