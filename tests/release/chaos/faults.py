"""Faults as generators: each causes its fault, yields its duration in seconds, and repairs it in `finally`."""

from collections.abc import Callable, Generator
from typing import TypeAlias

from tests.release.chaos.links import Conditions
from tests.release.chaos.mixed_versions import lead_with_each_version
from tests.release.chaos.nodes import CURRENT_SOURCE, Node
from tests.release.chaos.stage import Stage

Fault: TypeAlias = Generator[float]
#: Maximum size of the cluster.
JOINERS_COUNT = 2
#: Probability that a fault affects the leader.
LEADER_CHANCE = 0.5


def _names(nodes: list[Node]) -> str:
    return ", ".join(node.name for node in nodes)


def _some(stage: Stage, count: int) -> list[Node]:
    """Return this number of nodes without another fault, often including the leader."""
    free = stage.free()
    if free and stage.chance.random() < LEADER_CHANCE:
        return free[:count]
    return stage.chance.sample(free, min(count, len(free)))


def _minority(stage: Stage) -> int:
    return max(1, (len(stage.nodes) - 1) // 2)


def kill(stage: Stage) -> Fault:
    """Kill a minority of the nodes, sometimes one more."""
    count = _minority(stage) + (stage.chance.random() < 0.2)
    nodes = _some(stage, stage.chance.randint(1, count))
    with stage.taking(nodes):
        stage.inject("kill", _names(nodes))
        try:
            for node in nodes:
                node.kill()
            yield stage.chance.uniform(0.0, 3.0)
        finally:
            for node in nodes:
                node.start()
            stage.say(f"started again: {_names(nodes)}")


def pause(stage: Stage) -> Fault:
    """Suspend one, several or all nodes for up to ten election timeouts."""
    count = stage.chance.choice([1, 1, _minority(stage), len(stage.nodes)])
    nodes = _some(stage, count)
    with stage.taking(nodes):
        stage.inject("pause", _names(nodes))
        try:
            for node in nodes:
                node.pause()
            yield stage.chance.uniform(0.3, 4.0)
        finally:
            for node in nodes:
                node.resume()
            stage.say(f"awake again: {_names(nodes)}")


def partition(stage: Stage) -> Fault:
    """Partition the network: two halves, an isolated node, or a bridge node that reaches both halves."""
    nodes = stage.free()
    names = [node.name for node in (nodes if stage.chance.random() < LEADER_CHANCE else stage.chance.sample(nodes, len(nodes)))]
    others = [node.name for node in stage.nodes if node.name not in names]
    names += others
    size = stage.chance.randint(1, max(1, len(names) // 2))
    one, other = names[:size], names[size:]
    bridge = other.pop() if len(other) > 1 and stage.chance.random() < 0.25 else None
    cuts = frozenset(pair for a in one for b in other for pair in ((a, b), (b, a)))
    told = f" and {bridge} sees both" if bridge else ""
    yield from _network(stage, "partition", f"{', '.join(one)} | {', '.join(other)}{told}", Conditions(cuts=cuts))


def one_way(stage: Stage) -> Fault:
    """Block one direction: all incoming or outgoing packets of a node, or one direction of a single link."""
    nodes = _some(stage, 1) or [stage.chance.choice(stage.nodes)]
    victim, others = nodes[0].name, [node.name for node in stage.nodes if node is not nodes[0]]
    if stage.chance.random() < 0.25:
        others = [stage.chance.choice(others)]
    is_deaf = stage.chance.random() < 0.5
    cuts = frozenset((other, victim) if is_deaf else (victim, other) for other in others)
    words = f"{victim} no longer {'hears' if is_deaf else 'reaches'} {', '.join(others)}"
    yield from _network(stage, "one-way", words, Conditions(cuts=cuts))


def loss(stage: Stage) -> Fault:
    """Lose packets to every node."""
    yield from _network(stage, "loss", "at every node", Conditions(lossy=frozenset(node.name for node in stage.nodes)))


def slow(stage: Stage) -> Fault:
    """Limit the bandwidth of one or two nodes."""
    nodes = stage.chance.sample(stage.nodes, stage.chance.randint(1, 2))
    yield from _network(stage, "slow", _names(nodes), Conditions(slow=frozenset(node.name for node in nodes)))


def flapping(stage: Stage) -> Fault:
    """Interrupt a link every 200 ms."""
    one, other = stage.chance.sample([node.name for node in stage.nodes], 2)
    conditions = Conditions(cuts=frozenset({(one, other), (other, one)}))
    stage.inject("flapping", f"{one} - {other}")
    for _ in range(stage.chance.randint(5, 10)):
        with stage.under(conditions):
            yield 0.2
        yield 0.2


def _network(stage: Stage, kind: str, words: str, conditions: Conditions) -> Fault:
    stage.inject(kind, words)
    with stage.under(conditions):
        yield stage.chance.uniform(0.5, 5.0)
    stage.say(f"{kind} healed")


def restart_all(stage: Stage) -> Fault:
    """Kill all nodes at once, and restart them in any order."""
    yield from _kill_all(stage, "restart-all")


def power_cut(stage: Stage) -> Fault:
    """Kill all nodes at once, and let their disk lose or tear some of the data that they have not synced."""
    yield from _kill_all(stage, "power-cut")


def _kill_all(stage: Stage, kind: str) -> Fault:
    while not stage.is_whole:
        yield 0.1
    nodes = stage.free()
    with stage.taking(nodes):
        stage.inject(kind, _names(nodes))
        try:
            for node in nodes:
                assert node.process is not None
                node.process.kill()
            for node in nodes:
                node.kill()
            if kind == "power-cut":
                assert stage.disk is not None
                stage.disk.cut_power()
                stage.disk.bring_power_back()
            yield stage.chance.uniform(0.0, 1.0)
        finally:
            stage.chance.shuffle(nodes)
            for node in nodes:
                node.start()


def members(stage: Stage) -> Fault:
    """Add a new node through any member during other faults. It remains a member."""
    if stage.injected["members"] >= JOINERS_COUNT:
        return
    node = stage.add_node(list(stage.nodes))
    stage.inject("members", f"{node.name} wants to join")
    yield 0.0


def clock(stage: Stage) -> Fault:
    """Move the wall clock of one or all nodes by an hour, or stop it."""
    nodes = list(stage.nodes) if stage.chance.random() < 0.3 else [stage.chance.choice(stage.nodes)]
    words = stage.chance.choice(["+3600", "-3600", "2030-01-01 00:00:00"])
    stage.inject("clock", f"{words} for {_names(nodes)}")
    try:
        for node in nodes:
            node.set_clock(words)
        yield stage.chance.uniform(1.0, 4.0)
    finally:
        for node in nodes:
            node.set_clock("+0")


def upgrade(stage: Stage) -> Fault:
    """Upgrade all nodes but one from the release of --release, and then downgrade them again.

    The remaining node keeps the feature level from rising, which would close the way back.
    """
    nodes = stage.chance.sample(stage.nodes, len(stage.nodes) - 1)
    for kind, source in (("upgrade", CURRENT_SOURCE), ("downgrade", stage.first_source)):
        for node in stage.chance.sample(nodes, len(nodes)):
            while node not in stage.free():
                yield 0.1
            with stage.taking([node]):
                node.terminate()
                node.source = source
                node.start()
                while node.is_running() and not (status := node.status(0.5)):
                    yield 0.1
                if node.is_running():
                    stage.inject(kind, f"{node.name} runs {status['version']}")
            if stage.has_only_upgrades:
                yield from lead_with_each_version(stage)
            else:
                yield stage.chance.uniform(3.0, 6.0)


FAULTS: dict[str, Callable[[Stage], Fault]] = {
    "kill": kill,
    "pause": pause,
    "partition": partition,
    "one-way": one_way,
    "loss": loss,
    "slow": slow,
    "flapping": flapping,
    "restart-all": restart_all,
    "power-cut": power_cut,
    "members": members,
    "clock": clock,
    "upgrade": upgrade,
}
