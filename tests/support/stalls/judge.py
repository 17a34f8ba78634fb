"""Runs a row of the table at two sizes, and says what is wrong with the growth of its work."""

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

from twisted.logger import LogLevel, formatEvent, globalLogPublisher

from hraft.etcd import grpc_keep_alive
from hraft.node import retries
from tests.support.stalls.node import Node
from tests.support.stalls.reactor import STEP_SECONDS, Work, busiest

#: A turn may grow until the shares of all kinds of work are full.
TURN_SECONDS = 0.05
#: Beyond that, it may only grow by steps that happen to fall into one turn.
TURN_GROWTH = 1.5
#: For ten times the input, with room for sorting and for the pauses of large work. A product of two sizes grows a hundredfold.
WORK_GROWTH = 20


@dataclass(frozen=True)
class Row:
    """`act` builds an input of a size, and lets the node work on it.

    `most` is the size at the limit. With a smaller `size`, the clock runs faster by their ratio, so a loop over the input takes
    as long as at the limit. If both are equal, the limit is what keeps a turn short, and the turn must be within the budget.
    """

    act: Callable[[Node, int], None]
    limits: tuple[str, ...]
    size: int
    most: int
    #: Slower, so only for rows in which the size of data matters.
    counts_copies: bool = False
    has_users: bool = False
    #: Whether the row runs for each commit.
    is_quick: bool = True
    #: More only for rows that miss the goal: with the most connections, all shares are full, and each event costs steps to queue.
    turn_seconds: float = TURN_SECONDS

    def work(self, size: int, slowdown: float) -> Work:
        errors: list[str] = []

        def observe(event: dict[str, Any]) -> None:
            if "log_failure" in event or event["log_level"] is LogLevel.critical:
                errors.append(f"{formatEvent(event)} {event.get('log_failure')}")

        with (
            # The work of observers that other tests have left would count, too.
            patch.object(globalLogPublisher, "_observers", [observe]),
            # These limits within a limit shrink like the input. Otherwise the longest turn would depend on whether one full
            # window of renewals happens to be answered in the same turn in which the next window is read.
            patch.object(grpc_keep_alive, "RENEWALS_COUNT", math.ceil(grpc_keep_alive.RENEWALS_COUNT / slowdown)),
            patch.object(retries, "WAITING_REQUESTS_COUNT", math.ceil(retries.WAITING_REQUESTS_COUNT / slowdown)),
        ):
            node = Node(slowdown, self.counts_copies, self.has_users)
            self.act(node, size)
        assert [] == errors
        assert node.work.steps_count > 0
        return node.work

    def faults(self, size: int) -> list[str]:
        """Compare the work for this size with that for a tenth of it."""
        slowdown = self.most / size
        small, large = self.work(size // 10, slowdown), self.work(size, slowdown)
        allowed_count = self.turn_seconds / STEP_SECONDS / slowdown
        if self.size < self.most:
            allowed_count = max(allowed_count, TURN_GROWTH * small.longest_steps_count)
        found = []
        if large.longest_steps_count > allowed_count:
            counts = f"{small.longest_steps_count} to {large.longest_steps_count} steps, {allowed_count:.0f} are allowed"
            found.append(f"the longest turn grows from {counts}: {busiest(large.longest_samples)}")
        if large.steps_count > WORK_GROWTH * small.steps_count:
            found.append(f"the work grows from {small.steps_count} to {large.steps_count} steps: {busiest(large.samples)}")
        return [f"from size {size // 10} to {size}, {each}" for each in found]
