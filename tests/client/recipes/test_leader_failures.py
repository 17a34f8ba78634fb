"""Locks, elections and counters of the client while leaders are killed: one holder at a time, and increasing fencing tokens."""

import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import pairwise

import pytest

from hraft.client.blocking_client import BlockingClient
from hraft.client.errors import ClientError, LockLost, OutcomeUnknown
from hraft.client.transactions import Fence, Put
from tests.support.client_threads import endpoints, in_thread
from tests.support.processes import ProcessCluster, wait_until

pytestmark = pytest.mark.long

WORKERS_COUNT = 3
KILLS_COUNT = 3


@dataclass
class Record:
    """The combined observations of the workers of one test."""

    stop: threading.Event = field(default_factory=threading.Event)
    guard: threading.Lock = field(default_factory=threading.Lock)
    #: Intervals in which a worker certainly held the lock: start, end and fencing token.
    held: list[tuple[float, float, int]] = field(default_factory=list)
    #: Fencing tokens of former holders whose writes succeeded although there was a newer holder.
    passed_late: list[int] = field(default_factory=list)
    tried_late_count: int = 0

    def note(self, since: float, until: float, fence: Fence) -> None:
        with self.guard:
            self.held.append((since, until, fence.revision))

    def try_late(self, client: BlockingClient, former: Fence) -> None:
        """Write like a client that has not noticed the loss of its lock."""
        done = client.txn([former.holds], [Put("by", str(former.revision))])
        with self.guard:
            self.tried_late_count += 1
            if done.succeeded:
                self.passed_late.append(former.revision)


def under_kills(cluster: ProcessCluster, record: Record, work: Callable[[BlockingClient, int], None]) -> list[int]:
    """Run workers while the leader is killed repeatedly.

    Return the fencing tokens of all writes to the key `by` in their order.
    """
    cluster.start(3)
    written: list[int] = []

    def run(number: int) -> None:
        with BlockingClient(endpoints(cluster)) as client:
            while not record.stop.is_set():
                try:
                    work(client, number)
                except ClientError:
                    # The request was rejected or its outcome is unknown because of an election: start the next round.
                    time.sleep(0.05)

    def follow(watching: BlockingClient) -> None:
        for change in watching.watch("by", since=0, reconnect_timeout_seconds=300):
            written.extend(int(event.record.text) for event in change.events if event.record is not None)

    with BlockingClient(endpoints(cluster)) as watching, ThreadPoolExecutor(WORKERS_COUNT + 1) as pool:
        following = pool.submit(follow, watching)
        running = [pool.submit(run, number) for number in range(WORKERS_COUNT)]
        try:
            for _ in range(KILLS_COUNT):
                goal = len(set(written)) + 5
                wait_until(lambda goal=goal: len(set(written)) >= goal, "five more have had it")  # type: ignore[misc]
                leader = cluster.leader()
                leader.kill()
                goal = len(set(written)) + 5
                wait_until(lambda goal=goal: len(set(written)) >= goal, "five more have had it since the leader died")  # type: ignore[misc]
                leader.start().wait_until_started()
        finally:
            record.stop.set()
            for each in running:
                each.result()
            watching.close()
            following.cancel()
    return written


def judge(record: Record, written: list[int]) -> None:
    """Check that the intervals of different holders do not overlap."""
    assert sorted(written) == written, "a write of a former holder was done after one of a later holder"
    assert [] == record.passed_late
    assert record.tried_late_count > 10
    held = sorted(record.held)
    assert len({fence for _, _, fence in held}) == len(held) > 10
    assert [fence for _, _, fence in held] == sorted(fence for _, _, fence in held)
    for (_, until, first), (since, _, second) in pairwise(held):
        assert until <= since, f"{first} still had it when {second} got it"


@in_thread
def test_lock_under_kills(cluster: ProcessCluster) -> None:
    """Two clients never hold a lock at the same time: fencing tokens increase, and former holders cannot write."""
    record = Record()

    def work(client: BlockingClient, number: int) -> None:
        lock = client.lock("locks/job", ttl_seconds=10)
        with lock as fence:
            since = time.monotonic()
            lock.put("by", str(fence.revision))
            lock.put("by", str(fence.revision))
            until = time.monotonic()
            if lock.is_held:
                record.note(since, until, fence)
        record.try_late(client, fence)

    judge(record, under_kills(cluster, record, work))


@in_thread
def test_election_under_kills(cluster: ProcessCluster) -> None:
    """An election never has two winners that can both write with their fencing tokens."""
    record = Record()

    def work(client: BlockingClient, number: int) -> None:
        election = client.elect("leaders/job", ttl_seconds=10)
        fence = election.campaign(f"worker {number}")
        try:
            since = time.monotonic()
            election.txn([Put("by", str(fence.revision))])
            incumbent = election.leader()
            until = time.monotonic()
            if election.is_leader:
                assert incumbent is not None
                assert fence == incumbent.fence
                record.note(since, until, fence)
        except LockLost:
            return
        finally:
            election.resign()
        record.try_late(client, fence)

    judge(record, under_kills(cluster, record, work))


@in_thread
def test_lock_of_a_killed_holder(cluster: ProcessCluster) -> None:
    """The next client gets the lock when the lease expires, even after a leader change;

    a lease that is renewed does not expire.
    """
    cluster.start(3)
    with BlockingClient(endpoints(cluster)) as first, BlockingClient(endpoints(cluster)) as second:
        kept = first.lease(8).start_keepalive()
        first.put("kept", "1", lease=kept.id)
        dead = first.lock("locks/job", ttl_seconds=8)
        fence = dead.acquire()
        dead._wrapped.lease._keeper.end(False)
        cluster.leader().kill()
        later = second.lock("locks/job", ttl_seconds=8).acquire(timeout_seconds=60)
        assert later.revision > fence.revision
        assert not first.txn([fence.holds], [Put("a", "old")]).succeeded
        assert second.txn([later.holds], [Put("a", "new")]).succeeded
        assert kept.is_held
        assert second.get("kept") is not None
        kept.revoke()
        assert second.get("kept") is None


@in_thread
def test_every_write_once_under_kills(cluster: ProcessCluster) -> None:
    """Several clients increment a counter exactly once per step, with retries while leaders are killed."""
    record = Record()
    counted = [0] * WORKERS_COUNT
    unknown = [0] * WORKERS_COUNT
    cluster.start(3)

    def run(number: int) -> None:
        with BlockingClient(endpoints(cluster)) as client:
            while not record.stop.is_set():
                try:
                    client.increment("counter")
                    counted[number] += 1
                except OutcomeUnknown:
                    unknown[number] += 1

    with ThreadPoolExecutor(WORKERS_COUNT) as pool:
        running = [pool.submit(run, number) for number in range(WORKERS_COUNT)]
        try:
            for _ in range(2):
                goal = sum(counted) + 50
                wait_until(lambda goal=goal: sum(counted) >= goal, "fifty more steps")  # type: ignore[misc]
                leader = cluster.leader()
                leader.kill()
                goal = sum(counted) + 50
                wait_until(lambda goal=goal: sum(counted) >= goal, "fifty more steps since the leader died")  # type: ignore[misc]
                leader.start().wait_until_started()
        finally:
            record.stop.set()
        for each in running:
            each.result()
    with BlockingClient(endpoints(cluster)) as client:
        found = client.get("counter")
    assert found is not None
    assert [0] * WORKERS_COUNT == unknown, "a session that is in use does not expire"
    assert sum(counted) == int(found.value)


@pytest.mark.scenario("C12")
@pytest.mark.parametrize("who", ["leader", "follower"])
@in_thread
def test_one_stopped_node_costs_no_lock(cluster: ProcessCluster, who: str) -> None:
    """A node after SIGSTOP accepts connections but does not respond. Its clients must renew their leases at another node."""
    cluster.start(3)
    with ExitStack() as closing:
        clients = [closing.enter_context(BlockingClient(endpoints(cluster), deadline_seconds=20)) for _ in range(6)]
        for number, client in enumerate(clients):
            client._wrapped._caller.endpoints.prefer(client._wrapped._caller.endpoints.urls[number % 3])
        locks = [client.lock(f"locks/{number}") for number, client in enumerate(clients)]
        for lock in locks:
            lock.acquire()
        leader, followers = cluster.leader_and_followers()
        (leader if who == "leader" else followers[0]).send_signal(signal.SIGSTOP)
        stopped_at = time.monotonic()
        for number, client in enumerate(clients):
            assert 1 == client.put(f"a/{number}", "1").version
            assert client.get(f"a/{number}") is not None
        # Without any response since the node was stopped, the locks would be lost by then.
        renewed_at = stopped_at + locks[0]._contender._ttl_seconds + 1
        wait_until(lambda: time.monotonic() > renewed_at, "the time to live of every lease is over")
        assert [True] * 6 == [lock.is_held for lock in locks]
