"""When the cluster has worked for a client.

For one client, it is *calm* while no fault begins, the leader keeps its term and a majority, a new connection to one of its
listed endpoints would be served, and nothing is lossy, slow, frozen or forbidden. Other faults may go on.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from hraft.simulation.clients.world import ClientWorld

#: Faults after which a request or a watch may wait for a node in vain, until a timeout.
_SILENCING_KINDS = ("power", "pause", "partition", "cut", "silent_proxy", "forget")


class Spans:
    """The spans of time in which a situation has stayed the same."""

    def __init__(self) -> None:
        self._spans: list[tuple[float, float]] = []
        self._situation: object = None

    def note(self, now_seconds: float, situation: object) -> None:
        """Note the present situation. None belongs to no span."""
        if situation is not None:
            self._spans.append((self._spans.pop()[0] if situation == self._situation else now_seconds, now_seconds))
        self._situation = situation

    def is_unbroken_since(self, begin_seconds: float) -> bool:
        """Return whether the present span began before this time."""
        return self._situation is not None and self._spans[-1][0] < begin_seconds

    def longest_seconds(self, begin_seconds: float, end_seconds: float) -> float:
        """Return the length of the longest span between two times."""
        return max([0.0, *(min(end_seconds, last) - max(begin_seconds, first) for first, last in self._spans)])


class Calm:
    """The calms of one client. Call `observe` several times a second."""

    def __init__(self, world: ClientWorld, name: str, hosts: Sequence[str], waits_in_vain: Callable[[], bool]) -> None:
        """`waits_in_vain` returns whether the client waits for data on a connection that has died without notice."""
        self._waits_in_vain = waits_in_vain
        self._world = world
        self._name = name
        self._hosts = hosts
        self.plain = Spans()
        #: Calm, and the store is not full.
        self.with_room = Spans()
        #: Calm, except that responses may take seconds.
        self.or_overloaded = Spans()
        #: Calm, and nothing is silent: each request gets a response or an error at once.
        self.prompt = Spans()
        #: The same, except that responses may take most of a second, and that an earlier fault may have left dead connections.
        self.prompt_or_busy = Spans()

    def observe(self) -> None:
        """Note whether it is calm now."""
        world, name, has = self._world, self._name, self._world.active.has
        is_hindered = any(map(has, ("lossy", "lost_responses", "slow"))) or any(
            has(kind, name) for kind in ("freeze", "read_only", "removed")
        )
        leader, situation = world.leader(), None
        if leader is not None and not is_hindered and any(world.routes.is_served(name, host) for host in self._hosts):
            situation = world.disturbances_count, leader.state.term
        self.or_overloaded.note(world.clock.now, situation)
        is_delayed, is_silent = has("overload") or has("busy"), world.active.has_any(*_SILENCING_KINDS)
        self.plain.note(world.clock.now, None if is_delayed else situation)
        self.with_room.note(world.clock.now, None if is_delayed or has("full_store") else situation)
        is_waiting = world.clock.now < world.routes.overloaded_until_seconds or self._waits_in_vain()
        self.prompt.note(world.clock.now, None if is_delayed or is_silent or is_waiting else situation)
        self.prompt_or_busy.note(world.clock.now, None if has("overload") or is_silent else situation)

    def seconds_since(self, begin_seconds: float, spans: Spans | None = None) -> float:
        """Return the length of the longest calm since a time, by default of a plain one."""
        self.observe()
        return (spans or self.plain).longest_seconds(begin_seconds, self._world.clock.now)
