"""GET /v1/locks: who holds which lock."""

from typing import Any
from unittest import mock

import msgspec

from hraft.kv.commands import Put, Set, Transaction
from hraft.kv.store import KeyValueStore
from hraft.lock_keys import LockHolder, write_holder
from hraft.steps import run_to_completion
from hraft.web.store.locks import _listed
from tests.support.counted_calls import calls_in
from tests.support.web_doubles import WireTestCase

ADA = LockHolder("web1", "ada", "backup.sh", 4711, 7.0, "")


class LocksTests(WireTestCase):
    def take(self, name: str, kind: str = "lock", value: bytes = b"") -> int:
        """Add a client to the queue for a lock, and return its lease."""
        lease: int = self.answered(201, "POST", "/v1/leases", b'{"ttl":60}')["id"]
        self.node.put(Transaction((), (Put(f"{name}/{kind}-{lease:016x}".encode(), value, lease),), ()))
        return lease

    def locks(self, query: str = "") -> list[Any]:
        locks: list[Any] = self.answered(200, "GET", f"/v1/locks?{query}")["locks"]
        return locks

    def test_the_first_in_the_queue_is_the_holder(self) -> None:
        """The others wait. Keys without a lease, or with that of another key, are no locks."""
        first = self.take("jobs", value=msgspec.json.encode(ADA))
        self.take("jobs")
        self.take("jobs", "leader", b"worker-7")
        self.node.put(Set(b"jobs/lock-00000000000000ff", b"x"))
        [election, lock] = sorted(self.locks(), key=lambda each: str(each["kind"]))
        self.assertEqual((first, 1, "jobs"), (lock["lease"], lock["waiting_count"], lock["name"]))
        self.assertEqual(msgspec.to_builtins(ADA), lock["holder"])
        self.assertEqual(("worker-7", 0), (election["holder"]["description"], election["waiting_count"]))
        record = self.answered(200, "GET", f"/v1/kv/{lock['key']}")
        self.assertEqual(record["create_revision"], lock["fence"])

    def test_each_holder_of_a_lock_with_a_limit(self) -> None:
        """A client with another limit, such as one of hraft 0.2, waits, and so do all behind it."""
        shared = write_holder(ADA, 3)
        leases = [self.take("a", value=shared) for _ in range(5)]
        self.assertEqual([(lease, 2) for lease in leases[:3]], [(each["lease"], each["waiting_count"]) for each in self.locks()])
        for value in (shared, b"", shared):
            self.take("b", value=value)
        self.assertEqual([(3, 2)], [(each["holder"]["limit"], each["waiting_count"]) for each in self.locks("prefix=b")])

    def test_the_count_includes_locks_beyond_the_limit(self) -> None:
        """The count is that of all locks with the prefix."""
        for name in ("b/2", "a", "b/1"):
            self.take(name)
        self.assertEqual(["a", "b/1", "b/2"], [lock["name"] for lock in self.locks()])
        self.assertEqual(["b/1", "b/2"], [lock["name"] for lock in self.locks("prefix=b/")])
        page = self.answered(200, "GET", "/v1/locks?prefix=b/&limit=1")
        self.assertEqual((2, ["b/1"]), (page["count"], [lock["name"] for lock in page["locks"]]))

    def test_the_work_does_not_depend_on_other_locks(self) -> None:
        """With a prefix, others are not visited. Without one, they are only counted."""

        def costs() -> tuple[int, int]:
            with mock.patch.object(KeyValueStore, "get", autospec=True, side_effect=KeyValueStore.get) as get:
                self.assertEqual(["a"], [each["name"] for each in self.locks("limit=1")])
            return get.call_count, calls_in(lambda: self.locks("prefix=a"))

        self.take("a")
        self.take("b")
        costs()
        few = costs()
        for number in range(50):
            self.take(f"b{number}")
        self.assertEqual(few, costs())

    def test_small_steps_and_other_keys_change_nothing(self) -> None:
        """With more keys than leases, the leases are searched instead of the keys."""
        for name in "dbcabdddb":
            self.take(name, value=write_holder(ADA, 2))
        expected = self.answered(200, "GET", "/v1/locks?limit=2")
        self.assertEqual((6, [0, 1]), (expected["count"], [each["waiting_count"] for each in expected["locks"]]))
        self.node.put(Set(b"other", b""))
        with mock.patch("hraft.web.store.locks.STEP_KEYS_COUNT", 2):
            found = msgspec.json.decode(run_to_completion(_listed(self.node.state_machine, b"", 2, False)).body)
        self.assertEqual((6, expected["locks"]), (found["count"], found["locks"]))
