"""All disks of a cluster go back in time, as in "Rolling back disks or machines" of docs/operate/backups.md."""

import shutil
from contextlib import suppress

import pytest

from hraft import BlockingClient, LockLost
from tests.cli.offline_samples import run
from tests.support.client_threads import endpoints
from tests.support.processes import PATIENCE_SECONDS, Node

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("may_block")]

#: No lease is renewed during a test.
TTL_SECONDS = 3600


def start(nodes: list[Node]) -> None:
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_until_started()


def kill(nodes: list[Node]) -> None:
    for node in nodes:
        node.kill()


def test_after_the_safe_steps_a_later_holder_has_a_higher_fence_and_the_earlier_one_cannot_write(cluster):
    nodes = [cluster.node("--bootstrap-expect", "3") for _ in range(3)]
    for node in nodes:
        node.join = nodes
    start(nodes)
    cluster.write("before", "1")
    for node in nodes:
        node.wait_for_value("before", "1")
    kill(nodes)
    copies = [shutil.copytree(node.directory, f"{node.directory}.copy") for node in nodes]
    start(nodes)
    options = {"deadline_seconds": PATIENCE_SECONDS}
    with BlockingClient(endpoints(cluster), **options) as ann, BlockingClient(endpoints(cluster), **options) as bob:
        for _ in range(3):
            with ann.lock("job"):
                ann.increment("runs")
        earlier = ann.lock("job", ttl_seconds=TTL_SECONDS)
        earlier_fence = earlier.acquire()
        last_revision = earlier.put("result", "ann").revision
        kill(nodes)

        for node in nodes:
            shutil.rmtree(node.directory)
        recovered = run("recover", copies[0], str(nodes[0].directory))
        assert 0 == recovered.exit_code, recovered.stderr
        start(nodes[:1])
        start(nodes[1:])

        later = bob.lock("job", ttl_seconds=TTL_SECONDS)
        with later as fence:
            assert fence.revision > last_revision > earlier_fence.revision
            later.put("result", "bob")
            with pytest.raises(LockLost):
                earlier.put("result", "ann")
        with suppress(LockLost):
            earlier.release()
        assert ("1", "bob") == (bob.get("before").text, bob.get("result").text)
    assert 1 == len({node.status()["cluster_id"] for node in nodes})
