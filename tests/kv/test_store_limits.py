"""What the store forgets, and what it refuses: bounded by the log alone, the same on every node."""

from collections.abc import Iterable
from unittest import TestCase, mock

import pytest
from msgspec.structs import astuple

from hraft import limits
from hraft.kv.commands import (
    CloseSession,
    Compare,
    DeleteRange,
    GetRange,
    GrantLease,
    Once,
    OpenSession,
    Put,
    RevokeLease,
    Set,
    SetMany,
    Transaction,
    encode_command,
    prefix_end,
)
from hraft.kv.history import Event, History
from hraft.kv.records import Record
from hraft.kv.results import LeaseGranted, NotDone, Result, Transacted, Written
from hraft.kv.sessions import Sessions
from hraft.kv.store import KeyValueStore
from hraft.limits import StoreLimits


def event(revision: int, size_bytes: int = 0) -> Event:
    return Event(b"k", Record(b"x" * size_bytes, revision, revision, 1), None, revision)


class HistoryTests(TestCase):
    def test_the_oldest_go_first(self) -> None:
        """A watcher that comes back too late must get an error: the history is complete from `oldest_revision` on."""
        history = History(store_limits=StoreLimits(history_events_count=3))
        for revision in range(1, 6):
            history.add([event(revision)])
        self.assertEqual(2, history.oldest_revision)
        self.assertEqual([3, 4, 5], [change.revision for change in history.changes_after(2)])

    def test_a_revision_is_dropped_as_a_whole(self) -> None:
        """Half of a transaction would be sent as if it were all of it."""
        history = History(store_limits=StoreLimits(history_events_count=3))
        history.add([event(1), event(1), event(1)])
        history.add([event(2)])
        self.assertEqual((1, 1), (history.oldest_revision, len(history)))
        self.assertEqual([2], [change.revision for change in history.changes_after(1)])

    def test_large_values_count(self) -> None:
        """A thousand values of a megabyte are not kept in memory for the sake of watchers."""
        history = History(store_limits=StoreLimits(history_bytes=10_000))
        for revision in range(1, 50):
            history.add([event(revision, 4_000)])
        self.assertEqual(2, len(history))
        self.assertEqual(47, history.oldest_revision)
        self.assertLessEqual(len(history._events), 5, "what was dropped is still held")

    def test_a_restored_store_forgets_as_early(self) -> None:
        """Limits are part of what commands mean."""
        store = KeyValueStore(StoreLimits(history_events_count=2)).restored(list(KeyValueStore().snapshot()))
        for index in range(1, 6):
            store.apply(index, encode_command(Set(b"a", b"1")))
        self.assertEqual(3, store.oldest_revision)

    def test_one_that_is_too_large_alone(self) -> None:
        """The history is empty then, and reports the gap."""
        history = History(store_limits=StoreLimits(history_bytes=100))
        history.add([event(1, 4_000)])
        self.assertEqual((0, 1), (len(history), history.oldest_revision))


class SessionTests(TestCase):
    def done(self, sessions: Sessions, client: int, serial: int, result: Result | None = None) -> None:
        self.assertIsNone(sessions.answer(client, serial, b"line"))
        sessions.done(client, serial, b"line", result or Written(serial, 1))

    def code(self, sessions: Sessions, client: int, serial: int, line: bytes = b"line") -> str | None:
        answer = sessions.answer(client, serial, line)
        return answer.code if isinstance(answer, NotDone) else None

    @pytest.mark.scenario("C1", "C2", "C3")
    def test_an_expired_answer_is_refused(self) -> None:
        """A write whose result was dropped fails, and is never silently executed again."""
        sessions = Sessions(StoreLimits(session_answers_count=2))
        sessions.open(1)
        for serial in (1, 3, 2, 7):
            self.done(sessions, 1, serial)
        self.assertEqual(["serial_expired", "serial_expired"], [self.code(sessions, 1, serial) for serial in (1, 2)])
        self.assertEqual([Written(3, 1), Written(7, 1)], [sessions.answer(1, serial, b"line") for serial in (3, 7)])
        self.done(sessions, 1, 5)

    @pytest.mark.scenario("C2")
    def test_the_longest_unused_client_goes_first(self) -> None:
        """And is refused from then on, with any serial."""
        sessions = Sessions(StoreLimits(sessions_count=2))
        sessions.open(1)
        sessions.open(2)
        self.done(sessions, 1, 1)
        sessions.open(3)
        self.assertEqual("session_expired", self.code(sessions, 2, 1))
        self.assertEqual(Written(1, 1), sessions.answer(1, 1, b"line"))
        sessions.open(4)
        self.assertEqual("session_expired", self.code(sessions, 3, 1))

    def test_bytes_are_bounded(self) -> None:
        """Answers may be long: the client that keeps most forgets its older ones, and no other client loses anything."""
        sessions = Sessions(StoreLimits(sessions_bytes=1_000))
        sessions.open(1)
        self.done(sessions, 1, 1)
        sessions.open(2)
        for serial in range(1, 9):
            self.done(sessions, 2, serial, NotDone("too_many_keys", "x" * 200))
        self.assertEqual(Written(1, 1), sessions.answer(1, 1, b"line"))
        self.assertEqual("serial_expired", self.code(sessions, 2, 1))
        self.assertIsInstance(sessions.answer(2, 8, b"line"), NotDone)
        self.assertLessEqual(sessions._size_bytes, 1_000)
        sessions.close(2)
        sessions.close(1)
        self.assertEqual((0, 0), (len(sessions), sessions._size_bytes))

    def test_a_session_may_end_by_its_own_write(self) -> None:
        """By closing itself, or by opening another where there is room for one: no command may stop every node."""
        for command, limits_of_it in ((CloseSession(1), StoreLimits()), (OpenSession(), StoreLimits(sessions_count=1))):
            store = KeyValueStore(limits_of_it)
            store.apply(1, encode_command(OpenSession()))
            line = encode_command(Once(1, 1, command))
            self.assertNotIsInstance(store.apply(2, line), NotDone)
            again = store.apply(3, line)
            assert isinstance(again, NotDone)
            self.assertEqual("session_expired", again.code)

    def test_another_command_under_the_same_serial(self) -> None:
        """Reusing a serial is a bug in the client. The command is refused: it neither runs nor gets the stored result."""
        sessions = Sessions()
        sessions.open(1)
        self.done(sessions, 1, 1)
        self.assertEqual("serial_reused", self.code(sessions, 1, 1, b"other"))

    @pytest.mark.scenario("C3", "S14")
    def test_what_is_left_out_of_memory_is_left_out_after_a_restore(self) -> None:
        """A snapshot preserves the eviction order of the sessions, because all nodes must expire the same ones."""
        store = KeyValueStore()
        for index in (1, 2):
            store.apply(index, encode_command(OpenSession()))
        store.apply(3, encode_command(Once(1, 1, Set(b"a", b"1"))))
        restored = store.restored(list(store.snapshot()))
        self.assertEqual(list(store._sessions._sessions), list(restored._sessions._sessions))
        self.assertEqual(store._sessions._size_bytes, restored._sessions._size_bytes)
        again = encode_command(Once(1, 1, Set(b"a", b"1")))
        self.assertEqual((Written(1, 1, 1, 1), 1), (restored.apply(4, again), restored.revision))
        closed = restored.apply(5, encode_command(CloseSession(1)))
        self.assertNotIsInstance(closed, NotDone)
        refused = restored.apply(6, again)
        self.assertIsInstance(refused, NotDone)
        self.assertEqual(1, restored.revision)


def test_limits_that_decide_what_a_command_does() -> None:
    """Another limit would turn an old log into another state. Changing one needs a new form of the command."""
    frozen = {
        "TRANSACTION_OPERATIONS_COUNT": 128,
        "TRANSACTION_DEPTH": 8,
        "TRANSACTION_KEYS_COUNT": 4_000,
        "TRANSACTION_BYTES": 4 * 1024 * 1024,
        "DELETE_KEYS_COUNT": 5_000,
        "LEASES_COUNT": 100_000,
        "LEASE_KEYS_COUNT": 20_000,
    }
    assert frozen == {name: getattr(limits, name) for name in frozen}
    assert (50_000, 32 * 1024 * 1024, 10_000, 64, 32 * 1024 * 1024, 1_000, 2_000) == astuple(limits.DEFAULTS)


class TransactionLimitTests(TestCase):
    def store(self, keys_count: int, value: bytes = b"") -> KeyValueStore:
        store = KeyValueStore()
        pairs = tuple((b"%08d" % number, value) for number in range(keys_count))
        store.apply(1, encode_command(SetMany(pairs)))
        return store

    def transact(self, store: KeyValueStore, *operations: Put | DeleteRange | GetRange) -> Result:
        return store.apply(2, encode_command(Transaction((), operations)))

    def test_too_many_keys_to_delete(self) -> None:
        """An entry is carried out in one go, while all clients wait: what would take too long is refused, all of it."""
        store = self.store(limits.DELETE_KEYS_COUNT + 1)
        refused = self.transact(store, Put(b"!", b"1"), DeleteRange(b"0", b""))
        self.assertEqual("too_many_keys", getattr(refused, "code", refused))
        self.assertEqual((1, None), (store.revision, store.get(b"!")))
        done = self.transact(store, DeleteRange(b"00000001", b""))
        self.assertIsInstance(done, Transacted)
        self.assertEqual(1, store.count())

    def test_too_much_to_read(self) -> None:
        """An answer must fit into a message between two nodes, and into memory."""
        store = self.store(limits.TRANSACTION_KEYS_COUNT + 1)
        self.assertEqual("result_too_large", getattr(self.transact(store, GetRange(b"0", b"")), "code", ""))
        self.assertEqual("result_too_large", getattr(self.transact(store, DeleteRange(b"0", b"", True)), "code", ""))
        self.assertIsInstance(self.transact(store, GetRange(b"0", b"", limits.TRANSACTION_KEYS_COUNT)), Transacted)
        store = self.store(5, b"x" * (limits.TRANSACTION_BYTES // 4))
        self.assertEqual("result_too_large", getattr(self.transact(store, GetRange(b"0", b"")), "code", ""))
        self.assertEqual(1, store.revision)

    def test_what_was_just_put_is_read_as_well(self) -> None:
        """A megabyte that is put once and read a hundred times would be an answer of a hundred megabytes, on every node."""
        store = KeyValueStore()
        put, get = Put(b"a", b"x" * (limits.TRANSACTION_BYTES // 4)), GetRange(b"", b"")
        self.assertEqual("result_too_large", getattr(self.transact(store, put, *[get] * 5), "code", ""))
        self.assertEqual(0, store.revision)
        names = GetRange(b"", b"", keys_only=True)
        self.assertIsInstance(self.transact(store, put, *[get] * 3, *[names] * 5), Transacted)
        self.assertIsInstance(self.transact(store, put, *[get] * 3), Transacted, "its old value is not read")

    def test_too_many_keys_to_compare(self) -> None:
        """A comparison visits its whole range while all clients wait. The error does not reveal its result."""
        store = self.store(limits.TRANSACTION_KEYS_COUNT // 2)
        everything = Compare(b"", "version", ">", 0, b"")
        for count, code in ((2, None), (3, "too_many_keys")):
            result = store.apply(2, encode_command(Transaction((everything,) * count, (Put(b"a", b"1"),) * (count == 3))))
            self.assertEqual(code, getattr(result, "code", None))
        self.assertEqual(1, store.revision)

    def test_nested_transactions_compare_too(self) -> None:
        """Each comparison visits its keys, wherever it is in the transaction."""
        store = self.store(limits.TRANSACTION_KEYS_COUNT // 2)
        every = Transaction((Compare(b"", "version", ">", 0, b""),))
        for operations in ((every,) * 3, (Transaction(then=(every,) * 3),), (Transaction(otherwise=(every,) * 3),)):
            result = store.apply(2, encode_command(Transaction(then=operations)))
            self.assertEqual("too_many_keys", getattr(result, "code", None))

    def test_compared_keys_count_as_read(self) -> None:
        """Visiting a key takes as long for a comparison as for a read, and both happen in the same reactor turn."""
        store = self.store(limits.TRANSACTION_KEYS_COUNT // 2 + 1)
        compare, read = Compare(b"", "version", ">", 0, b""), GetRange(b"", b"")
        for compares, code in (((), None), ((compare,), "result_too_large")):
            result = store.apply(2, encode_command(Transaction(compares, (read,))))
            self.assertEqual(code, getattr(result, "code", None))

    def test_too_many_keys_of_a_lease(self) -> None:
        """Their number is bounded; a key that is attached already is not one more."""
        store = KeyValueStore()
        store.apply(1, encode_command(GrantLease(10)))
        full = limits.LEASE_KEYS_COUNT
        for first in range(0, full - 1, 100):
            self.transact(store, *[Put(b"%d" % number, b"", 1) for number in range(first, min(first + 100, full - 1))])
        for keys, code in (("xy", "too_many_keys"), ("x0", None), ("y", "too_many_keys"), ("x1", None)):
            result = self.transact(store, *[Put(key.encode(), b"", 1) for key in keys])
            self.assertEqual(code, getattr(result, "code", None), keys)

    def test_a_key_is_written_once_in_a_branch(self) -> None:
        """Of two events of one key at one revision, which is the later? etcd refuses it too."""
        put, delete = Put(b"a", b"1"), DeleteRange(b"", b"b")
        for other in (put, delete, Transaction(then=(delete,)), Transaction(otherwise=(delete,)), Transaction(otherwise=(put,))):
            for operations in ((put, other), (other, put)):
                with self.subTest(operations), self.assertRaises(ValueError):
                    Transaction(then=operations).check()
        self.assertIsInstance(self.transact(KeyValueStore(), Put(b"a", b"1"), DeleteRange(b"b", b"")), Transacted)

    def test_ends_of_prefixes(self) -> None:
        """The first key that comes after all keys with the prefix; there may be none."""
        self.assertEqual([b"b", b"a0", b"\x01", b"", b""], [prefix_end(p) for p in (b"a", b"a/", b"\x00\xff", b"\xff\xff", b"")])


SMALL = Written(1, 1)
LARGE = NotDone("too_many_keys", "x" * 2_000)


def write(sessions: Sessions, client: int, *serials: int, result: Result = SMALL) -> None:
    """Have these writes of a client done and answered."""
    for serial in serials:
        assert sessions.answer(client, serial, b"line") is None
        sessions.done(client, serial, b"line", result)


def known(sessions: Sessions, clients: Iterable[int]) -> list[int]:
    """The clients whose first write would still get its answer again."""
    return [client for client in clients if sessions.answer(client, 1, b"line") == SMALL]


def test_large_answers_cost_only_the_user_who_asked_for_them() -> None:
    """One user must not make the retries of others fail. Many sessions with large answers are no way around that."""
    sessions = Sessions(StoreLimits(sessions_bytes=50_000))
    for client in range(1, 11):
        sessions.open(client, "ada")
        write(sessions, client, 1)
    for client in range(11, 41):
        sessions.open(client, "eve")
        write(sessions, client, 1, 2, 3, result=LARGE)
    assert list(range(1, 11)) == known(sessions, range(1, 11))
    assert sessions._size_bytes <= 50_000
    assert LARGE == sessions.answer(40, 3, b"line")


def test_without_users_a_large_answer_costs_only_the_client_who_asked_for_it() -> None:
    """Also when that client has many small answers beside the large one."""
    sessions = Sessions(StoreLimits(sessions_bytes=20_000))
    for client in range(1, 21):
        sessions.open(client)
        write(sessions, client, 1, 2, 3)
    sessions.open(21)
    write(sessions, 21, *range(1, 20))
    write(sessions, 21, 20, result=NotDone("too_many_keys", "x" * 15_000))
    assert list(range(1, 21)) == known(sessions, range(1, 21))
    assert sessions._size_bytes <= 20_000


def test_many_sessions_cost_only_the_user_who_opens_them() -> None:
    """Also when the sessions of the others have not been used for long."""
    sessions = Sessions(StoreLimits(sessions_count=10))
    for client in (1, 2, 3):
        sessions.open(client, "ada")
        write(sessions, client, 1)
    for client in range(4, 100):
        sessions.open(client, "eve")
        write(sessions, client, 1)
    assert [1, 2, 3] == known(sessions, (1, 2, 3))
    assert list(range(93, 100)) == known(sessions, range(4, 100))
    sessions.open(100, "ada")
    assert "ada" == sessions.owner(100)


def test_without_users_sessions_that_never_wrote_go_first() -> None:
    """A program that opens sessions without end must not expire those that are in use."""
    sessions = Sessions(StoreLimits(sessions_count=4))
    for client in (1, 2, 3):
        sessions.open(client)
        write(sessions, client, 1)
    for client in range(4, 50):
        sessions.open(client)
    assert ([1, 2, 3], "") == (known(sessions, (1, 2, 3)), sessions.owner(49))


def test_all_nodes_forget_the_same() -> None:
    """A node that was restored from a snapshot decides as the others do, also between users and sessions that are even."""
    bounds = StoreLimits(sessions_count=12, sessions_bytes=20_000, session_answers_count=8)
    store = KeyValueStore(bounds)
    for index in range(1, 400):
        owner = ("ada", "bob", "")[index % 3]
        if index % 7 == 1:
            store.apply(index, encode_command(OpenSession(owner)))
        else:
            clients = list(store._sessions._sessions)
            large = Transaction((), (GetRange(b"large"),)) if index % 2 else Set(b"large", b"x" * (index * 7 % 1_500))
            store.apply(index, encode_command(Once(clients[index % len(clients)], index, large)))
        if index % 50 == 0:
            assert store._sessions._size_bytes <= bounds.sessions_bytes
            restored = KeyValueStore(bounds).restored(store.snapshot())
            for copy in (store, restored):
                for later in range(3):
                    copy.apply(1000 * index + later, encode_command(OpenSession("eve")))
            assert restored.state_hash() == store.state_hash()
            store = restored


def test_one_user_cannot_have_all_leases() -> None:
    """There are always some left for others. Without users, one program may have them all."""
    with mock.patch.object(limits, "LEASES_COUNT", 100):
        for owner, expected_count in (("eve", 50), ("", 100)):
            store = KeyValueStore()
            results = [store.apply(index, encode_command(GrantLease(60, owner))) for index in range(1, 200)]
            assert expected_count == sum(isinstance(result, LeaseGranted) for result in results)
            if owner:
                assert "user eve has 50 leases, and only 50 are left for all users" == results[-1].detail
                assert isinstance(store.apply(500, encode_command(GrantLease(60, "ada"))), LeaseGranted)
                store.apply(501, encode_command(RevokeLease(1)))
                assert isinstance(store.apply(502, encode_command(GrantLease(60, "eve"))), LeaseGranted)
