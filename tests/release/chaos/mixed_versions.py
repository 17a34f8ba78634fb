"""Check that a cluster with mixed versions serves its clients, because a history without responses is linearizable, too."""

import time
from collections.abc import Generator

from tests.release.chaos.nodes import Node
from tests.release.chaos.stage import Stage

#: Each node must complete this many reads, and this many writes, under each leader.
OPERATIONS_COUNT = 10
_TIMEOUT_SECONDS = 30.0


def lead_with_each_version(stage: Stage) -> Generator[float]:
    """Make one node of each version the leader, until every node has served clients. Yield the seconds to wait, like a fault."""
    for leader in {node.source: node for node in stage.nodes}.values():
        yield from _serve_under(leader, stage)


def _serve_under(leader: Node, stage: Stage) -> Generator[float]:
    deadline = time.monotonic() + _TIMEOUT_SECONDS
    term, since_ns, missing = None, 0, ["the transfer of the leadership"]
    while time.monotonic() < deadline:
        # The status is requested after the count, so an unchanged term proves who led during the counted operations.
        served = stage.record.served_since(since_ns)
        status = leader.status()
        if status.get("role") != "leader":
            leader.ask("POST", "/v1/cluster/transfer", {"to": leader.name})
        elif status["term"] != term:
            term, since_ns = status["term"], time.monotonic_ns()
        else:
            missing = [
                f"{kind} at {node.name}"
                for node in stage.nodes
                for kind in ("reads", "writes")
                if served[node.name, kind] < OPERATIONS_COUNT
            ]
            if not missing:
                stage.say(f"all nodes serve under a leader that runs {status['version']}")
                return
        yield 0.2
    stage.violations.append(f"with {leader.name} as the leader, these did not succeed: {', '.join(missing)}")
