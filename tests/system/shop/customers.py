"""The load on the shop: a thread that sends each order to both instances at once, and records their responses."""

import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

from tests.support.processes import wait_until
from tests.system.shop.deployment import Instance

ORDER_INTERVAL_SECONDS = 0.2
USERS_COUNT = 20


class Customers:
    def __init__(self, instances: list[Instance]) -> None:
        self._instances = instances
        self._confirmed: dict[int, Any] = {}
        self._ordering = threading.Lock()
        self._stopped = threading.Event()
        self._pool = ThreadPoolExecutor(1 + len(instances))
        self._task: Future[None] | None = None

    def start(self) -> None:
        self._task = self._pool.submit(self._keep_ordering)

    def close(self) -> None:
        with self.paused():
            self._stopped.set()
        self._pool.shutdown()

    def confirmed(self) -> dict[int, Any]:
        """Return the confirmed orders by their numbers. Fail if a customer has received a wrong response."""
        if self._task.done():
            self._task.result()
        return self._confirmed.copy()

    def wait_for_more_orders(self) -> None:
        earlier_count = len(self.confirmed())
        wait_until(lambda: len(self.confirmed()) >= earlier_count + 10, "new orders are booked")

    def forget_all_except(self, orders: dict[int, Any]) -> None:
        with self.paused():
            self._confirmed = orders.copy()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Wait for the responses to the current order, and send no order during the block."""
        with self._ordering:
            yield

    def _keep_ordering(self) -> None:
        number = 1
        while not self._stopped.wait(ORDER_INTERVAL_SECONDS):
            with self._ordering:
                if not self._stopped.is_set() and self._order(number):
                    number += 1

    def _order(self, number: int) -> bool:
        """Send an order, and return whether it was confirmed.

        Status 503 is always allowed, because a busy machine can miss any deadline. The order must then succeed on a retry.
        """
        path = f"/orders/{number}?user=user-{number % USERS_COUNT}"
        replies = list(self._pool.map(lambda instance: instance.ask("PUT", path), self._instances))
        statuses = [reply.status for reply in replies]
        assert set(statuses) <= {200, 201, 503}, f"order {number} has failed: {replies}"
        assert statuses.count(201) <= 1, f"order {number} was booked twice"
        orders = [reply.json() for reply in replies if reply.status != 503]
        if not orders:
            return False
        assert orders[0] == orders[-1], f"the instances disagree on order {number}: {orders}"
        self._confirmed[number] = orders[0]
        return True
