"""The `cluster` fixture for tests with real processes."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from hraft.operating_system import IS_LINUX, IS_POSIX
from tests.support.processes import ProcessCluster

# Scripts that run in the background or with `nohup` ignore these signals, and so would all processes that the tests start.
# Handlers are not inherited: a new program starts with the default action.
for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT) if IS_POSIX else ():
    if signal.getsignal(number) is signal.SIG_IGN:
        signal.signal(number, signal.default_int_handler if number == signal.SIGINT else lambda *_: None)


@pytest.fixture
def cluster(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[ProcessCluster]:
    """A cluster in its own directory, whose nodes are stopped at the end."""
    may_fork = IS_LINUX and request.node.get_closest_marker("real_starts") is None
    made = ProcessCluster(tmp_path, request.config.getoption("--reactor", "default"), may_fork=may_fork)
    yield made
    made.close()
