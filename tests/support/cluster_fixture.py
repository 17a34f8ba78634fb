"""The fixtures `cluster` and `fork_server` for tests with real processes."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from hraft.operating_system import IS_LINUX, IS_POSIX
from tests.support.forked_twist import ForkedTwist
from tests.support.processes import ProcessCluster

# Scripts that run in the background or with `nohup` ignore these signals, and so would all processes that the tests start.
# Handlers are not inherited: a new program starts with the default action.
for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT) if IS_POSIX else ():
    if signal.getsignal(number) is signal.SIG_IGN:
        signal.signal(number, signal.default_int_handler if number == signal.SIGINT else lambda *_: None)


@pytest.fixture(scope="session")
def fork_server() -> type[ForkedTwist] | None:
    """The argument with which a `ProcessCluster` forks its nodes, or None if they must start as a user starts them.

    conftest.py gives the mark `forked_nodes` to each test that depends on this fixture.
    """
    if not IS_LINUX or os.environ.get("HRAFT_REAL_STARTS"):
        return None
    return ForkedTwist


@pytest.fixture
def cluster(tmp_path: Path, request: pytest.FixtureRequest, fork_server: type[ForkedTwist] | None) -> Iterator[ProcessCluster]:
    """A cluster in its own directory, whose nodes are stopped at the end."""
    if request.node.get_closest_marker("real_starts"):
        fork_server = None
    made = ProcessCluster(tmp_path, request.config.getoption("--reactor", "default"), fork_server=fork_server)
    yield made
    made.close()
