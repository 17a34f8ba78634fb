"""The four scenarios that a student's server must pass. Each gets a new cluster, and raises Failed if the server is wrong."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from math import inf
from time import monotonic
from typing import NamedTuple

from hraft.lab.server_check.network import NODES
from hraft.lab.server_check.processes import Cluster, Failed, NoLeader, Request

#: The writes that a stopped follower misses. Together, their values are larger than one message with 25 of these entries.
_MISSED_COUNT, _MISSED_VALUE = 50, "x" * 400
_READS_COUNT = 4
_WAITING_SECONDS = 0.3
_RESTARTS_COUNT = 5
_ACKNOWLEDGE = "The leader must acknowledge a write with status 200."
_STALE_FOLLOWER = (
    "A follower has returned an outdated value with status 200. It must refuse the read, or get the value from the leader. "
    "If you have not done exercise 1, begin there. Otherwise, exercise 2 has probably undone it: the follower forwards the "
    "empty change of its read, the leader commits that change, and the follower then returns its own old value. "
    "Forward only the writes of clients."
)


def _write(cluster: Cluster, request: Request, old_leader: int | None = None) -> None:
    cluster.show(cluster.insist(partial(cluster.leader, old_leader), request, _ACKNOWLEDGE))


def _expect(cluster: Cluster, key: str, value: str, problem: str, old_leader: int | None = None) -> None:
    read = cluster.insist(partial(cluster.leader, old_leader), Request(key), "The leader must answer a read with status 200.")
    if not read.has_value(value):
        cluster.show(read)
        raise Failed(f'The leader must return "{value}". {problem}')


def cut_off_leader(cluster: Cluster) -> None:
    """Check that a deposed leader neither returns a replaced value nor acknowledges a write."""
    _write(cluster, Request("color", "red"))
    old = cluster.leader()
    cluster.network.cut_off(old)
    cluster.note(f"n{old} is cut off from the other nodes, which elect n{cluster.leader(other_than=old)}.")
    _write(cluster, Request("color", "blue"), old)
    # Both requests may wait for the server's timeout, so they run at the same time. Ctrl-C must not wait for them.
    pool = ThreadPoolExecutor()
    exchanges = pool.map(partial(cluster.send, old), [Request("color"), Request("size", "large")])
    pool.shutdown(wait=False)
    read, write = exchanges
    if write.status == 200:
        cluster.show(write)
        raise Failed("The old leader has acknowledged a write that it cannot commit. Respond only after the commit.")
    if read.status == 200 and not read.has_value("blue"):
        cluster.show(read)
        raise Failed("The old leader has returned a value that an acknowledged write has replaced. It must refuse the read.")
    _expect(cluster, "color", "blue", "It has acknowledged that write.", old)


def write_to_follower(cluster: Cluster) -> None:
    """Check that a follower acknowledges a write if, and only if, the leader has committed it."""
    rule = "A follower must forward a write to the leader, and respond with status 200."
    cluster.show(cluster.insist(lambda: cluster.followers()[0], Request("color", "green"), rule))
    _expect(cluster, "color", "green", "The follower may respond only after the leader has committed the write.")
    follower = cluster.followers()[0]
    cluster.network.cut_off(follower)
    cluster.note(f"n{follower} is cut off from the other nodes.")
    if cluster.show(cluster.send(follower, Request("color", "yellow"))).status == 200:
        raise Failed("The follower has acknowledged a write that cannot have reached the leader. Wait for the leader's response.")


def retry(cluster: Cluster) -> None:
    """Check that a retry does not overwrite a later write, whichever node gets the retry."""
    alice = Request("owner", "alice", "alice-1")
    _write(cluster, alice)
    _write(cluster, Request("owner", "bob", "bob-1"))
    _write(cluster, alice)
    _expect(cluster, "owner", "bob", "A retry must not be applied again.")
    # At least one follower has helped to commit the writes, and so has heard from the leader.
    for follower in cluster.followers():
        cluster.note(f"Alice retries at the follower n{follower}.")
        cluster.show(cluster.send(follower, alice))
        _expect(cluster, "owner", "bob", "A follower must forward the request id together with the write.")
    # No follower may get this request id from a client, so that the next leader can have it only from the log.
    alice = alice._replace(request_id="alice-2")
    _write(cluster, alice)
    _expect(cluster, "owner", "alice", "A request with a new id is no retry, even if an earlier request had the same body.")
    del cluster.transcript[1:-1]
    _write(cluster, Request("owner", "bob", "bob-2"))
    old = cluster.leader()
    cluster.kill(old)
    cluster.note(f"n{old} is killed, and n{cluster.leader()} becomes the leader.")
    _write(cluster, alice)
    _expect(cluster, "owner", "bob", "Each node must take the request ids from the log, also while it is a follower.")
    _retry_before_first_commit(cluster, alice, [node for node in NODES if node != old])
    _retry_deletion(cluster)


def _retry_before_first_commit(cluster: Cluster, alice: Request, survivors: list[int]) -> None:
    """Retry at a restarted leader, which has the first attempt in its log, but has not applied that entry yet."""
    for node in survivors:
        cluster.kill(node)
    cluster.network.cut_off_next_leader()
    cluster.start(*survivors)
    # The network cannot recognize the leader if the student has changed the message format.
    leader = cluster.wait_for(lambda: cluster.network.cut_off_node or cluster.find_leader(), NoLeader())
    cluster.note(f"The other two nodes restart. n{leader} becomes the leader, and is cut off before it commits an entry.")
    # Any response is right. If the leader appends the retry, the other node cannot win an election without that entry.
    cluster.show(cluster.send(leader, alice))
    cluster.network.reconnect()
    cluster.note(f"n{leader} is connected again.")
    _write(cluster, Request("color", "red"))
    problem = "A new leader may not have applied the first attempt yet, so check the request id in `apply_committed`."
    _expect(cluster, "owner", "bob", problem)


def _retry_deletion(cluster: Cluster) -> None:
    cluster.transcript.clear()
    cluster.note(f"n{cluster.leader()} is the leader.")
    deletion = Request("owner", "", "alice-3")
    _write(cluster, deletion)
    _write(cluster, Request("owner", "bob", "bob-3"))
    _write(cluster, deletion)
    _expect(cluster, "owner", "bob", "A DELETE request is a write, too, so `Api.delete` must pass the request id.")


def lagging_follower(cluster: Cluster) -> None:
    """Check that a follower that has heard from the leader, but lacks the latest write, does not return its own value."""
    for _ in range(_RESTARTS_COUNT):
        if _read_from_lagging_follower(cluster):
            break
    else:
        cluster.transcript.clear()
        raise Failed("There is no result, because elections have disturbed each attempt. Run the check on a less busy machine.")
    _expect(cluster, "color", "blue", "It has acknowledged that write.")


def _read_from_lagging_follower(cluster: Cluster) -> bool:
    """Return False if an election has interfered, so that even a wrong server may have refused the reads."""
    _write(cluster, Request("color", "red"))
    follower = cluster.followers()[0]
    cluster.kill(follower)
    cluster.note(f"n{follower} is killed, and misses {_MISSED_COUNT} writes to another key.")
    for _ in range(_MISSED_COUNT):
        cluster.insist(cluster.leader, Request("other", _MISSED_VALUE), _ACKNOWLEDGE)
    _write(cluster, Request("color", "blue"))

    # These bytes are enough for the leader's first message. They are too few for any Raft to get as far as "blue".
    allowed_bytes, term = _MISSED_COUNT * len(_MISSED_VALUE), cluster.term()
    cluster.network.allow(follower, allowed_bytes)
    cluster.start(follower)
    cluster.note(f"n{follower} starts again, and a slow network keeps it from catching up.")
    cluster.wait_for(lambda: cluster.network.allowed_bytes[follower] < allowed_bytes, NoLeader())
    undisturbed_count = 0
    while undisturbed_count < _READS_COUNT and cluster.term() == term:
        cluster.pause()
        sent_at = monotonic()
        read = cluster.send(follower, Request("color"))
        if read.status == 200 and not read.has_value("blue"):
            cluster.show(read)
            raise Failed(_STALE_FOLLOWER)
        # A right follower may also wait until it has caught up. Its election timer then fires during the read.
        undisturbed_count += _READS_COUNT if monotonic() - sent_at > _WAITING_SECONDS else 1
    cluster.network.allow(follower, inf)
    return undisturbed_count >= _READS_COUNT


class Scenario(NamedTuple):
    title: str
    run: Callable[[Cluster], None]


SCENARIOS = (
    Scenario("Exercise 1, a leader is cut off", cut_off_leader),
    Scenario("Exercise 2, a write to a follower", write_to_follower),
    Scenario("Exercise 3, a write is retried", retry),
    Scenario("Exercises 1 and 2, a follower restarts far behind", lagging_follower),
)


class Report(NamedTuple):
    """Why a server has failed. `is_basic` means that its nodes do not work at all, so the other scenarios would fail, too."""

    problem: str
    transcript: list[str]
    is_basic: bool


def play(scenario: Scenario, server_path: str, raft_path: str) -> Report | None:
    """Run a scenario on a new cluster. Return None if the server passes. Raises OSError."""
    with ExitStack() as stack:
        cluster = Cluster(stack, server_path, raft_path)
        has_worked = False
        try:
            cluster.start(*NODES)
            first_write = cluster.insist(cluster.leader, Request("greeting", "hello"), _ACKNOWLEDGE)
            has_worked = True
            cluster.note(f"n{first_write.node} is the leader.")
            scenario.run(cluster)
            cluster.check_running()
        except Failed as failure:
            problem = cluster.with_tracebacks(str(failure))
            return Report(problem, cluster.transcript, is_basic=not has_worked or isinstance(failure, NoLeader))
    return None
