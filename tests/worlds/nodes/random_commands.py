"""Generates random commands for the key-value store, with every command, operation and field in many combinations.

Both the simulator and the tests of the store use this generator. `test_random_commands.py` fails if `hraft.kv.commands` declares
something that is never generated.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import get_args

from hraft.feature_level import FEATURE_LEVEL, JOIN_LEVEL, JOURNAL_LEVEL
from hraft.kv.commands import (
    TO_THE_LAST,
    AdvanceTime,
    CloseSession,
    Command,
    Compact,
    Compare,
    Delete,
    DeleteRange,
    EnableHistory,
    EraseHistory,
    ExpireLeases,
    GetRange,
    GrantLease,
    Increment,
    Join,
    Once,
    OpenSession,
    Operation,
    Put,
    RaiseRevision,
    Relation,
    RemoveUser,
    RenewLease,
    RevokeLease,
    Set,
    SetMany,
    SetUser,
    Simple,
    Target,
    Transaction,
    Withdraw,
    encode_command,
    level_of,
)
from hraft.kv.results import LeaseGranted, PutDone, Result, SessionOpened, Transacted, TransactionDone, Written
from hraft.kv.users import ROLES, Rule, User
from tests.worlds.nodes.random_restores import RandomRestores

KEYS = (b"a", b"a/b", b"a/c", b"b", b"c", b"\xff")
VALUES = (b"", b"1", b"2", b" -07\n", b"\xfe", b"long" * 50)
#: The longest time to live in the generated commands.
TTL_SECONDS = 4
_OWNERS = ("", "ada", "web")
_USERS = ("ada", "web")
_PASSWORD_HASH = "scrypt$10$1$1$" + "A" * 12 + "$" + "B" * 24
_TOKEN_HASH = "sha256$" + "0" * 64
#: An id that belongs to no lease and no session.
UNKNOWN_ID = 2**40
#: Roughly how many of the most recent leases, sessions and session writes are reused in new commands.
_RECENT_COUNT = 4
_DEPTH = 2


class RandomCommands:
    """Generates random commands that a cluster with the feature level `level` supports.

    The attribute `level` may be increased at any time. Pass the result of each command to `applied`, so that most later commands
    refer to leases, sessions and revisions that exist or have recently existed.

    If `sets_time` is false, no `AdvanceTime` commands are generated. Use that if a leader advances the time of the store.
    `restores_share` is the probability that a command begins a restore into the running cluster, which needs `RESTORE_LEVEL`.
    """

    def __init__(
        self,
        random: Random,
        keys: Sequence[bytes] = KEYS,
        level: int = FEATURE_LEVEL,
        sets_time: bool = True,
        restores_share: float = 0.0,
    ) -> None:
        self.restores = RandomRestores(random, keys, VALUES, TTL_SECONDS)
        self._restores_share = restores_share
        self.level = level
        self._sets_time = sets_time
        self._time_ms = 0
        self._random = random
        self._keys = keys
        self._revision = 0
        self._leases = [UNKNOWN_ID]
        #: The most recent key that got a time to live, and the lease of that key. Commands use these two often,
        #: because they will soon expire together.
        self._expiring_key, self._expiring_lease = keys[0], UNKNOWN_ID
        #: The highest serial number that was used in each session, by session id.
        self._serials = {UNKNOWN_ID: 0}
        self._repeatable: list[Once] = []
        #: The most recent joins in sessions. Some of them have not been sent yet.
        self._joins: list[Once] = []
        #: The most recent join that has succeeded in a session, with its key and its lease.
        self._joined: tuple[Once, bytes, int] | None = None
        #: The next commands for lock queues, which belong together.
        self._planned: list[Command] = []
        #: For each user name, the index of the log entry that last set this user.
        self._user_indexes: dict[str, int] = {}

    def applied(self, index: int, command: Command, result: Result) -> None:
        """Record the result of a command, so that later commands can refer to the lease, session or revision that it created."""
        simple = command.command if isinstance(command, Once) else command
        self.restores.applied(simple, result)
        self._revision = max(self._revision, getattr(result, "revision", 0))
        if isinstance(result, LeaseGranted):
            self._leases.append(result.lease)
        elif isinstance(result, Transacted):
            assert isinstance(simple, Transaction)
            self._remember_times_to_live(simple, result)
            if simple.join and result.succeeded and isinstance(done := result.results[-1], PutDone):
                self._leases.append(done.record.lease)
                if isinstance(command, Once):
                    self._joined = command, simple.join.key_of(done.record.lease), done.record.lease
        elif isinstance(result, SessionOpened):
            self._serials.setdefault(result.client, 0)
        elif isinstance(simple, SetUser) and isinstance(result, Written):
            self._user_indexes[simple.user.name] = index

    def encode(self, command: Command) -> bytes:
        """Encode a command for a random feature level up to `self.level`.

        Lower levels are included because a stored log can have the encoding of level 0 after the level was raised.
        """
        level = self._random.randint(level_of(command), self.level)
        return encode_command(command, at_level_0=level == 0)

    def command(self) -> Command:
        """Return a random command of any kind.

        Some commands are writes in a session (`Once`). Such a write is either new, or a retry of an earlier write, or a different
        write that reuses the serial number of an earlier write.
        """
        random = self._random
        if self.level >= JOIN_LEVEL and len(self._serials) > 1 and self._chance(0.25):
            return self._command_for_queue()
        kind = random.random()
        if kind < 0.7 or len(self._serials) == 1:
            return self.simple()
        if kind < 0.76 and self._repeatable:
            once = random.choice(self._repeatable)
            return once if kind < 0.75 else Once(once.client, once.serial, self.simple())
        once = self._in_session(self.simple())
        self._repeatable = [*self._repeatable[-_RECENT_COUNT:], once]
        return once

    def simple(self) -> Simple:
        """Return a random command that is not wrapped in `Once`. The caller may wrap it to send it in a session."""
        random, pick = self._random, self._random.choice
        if self._restores_share and self._chance(0.8 if self.restores.is_running else self._restores_share):
            return self.restores.step()
        weights: dict[Callable[[], Simple], int] = {
            self._transaction: 50,
            lambda: Set(self._key(), pick(VALUES)): 6,
            lambda: Delete(self._key()): 3,
            lambda: SetMany(tuple((key, pick(VALUES)) for key in random.sample(self._keys, random.randint(0, 2)))): 3,
            lambda: GrantLease(random.randint(1, TTL_SECONDS), pick(_OWNERS)): 8,
            lambda: RevokeLease(self._lease()): 3,
            lambda: ExpireLeases(tuple(self._lease() for _ in range(random.randint(0, 2)))): 4,
            lambda: RenewLease(self._lease()): 2,
            self._advance_time: 6 if self._sets_time else 0,
            lambda: Compact(max(1, self._revision + random.randint(-8, 1))): 1,
            lambda: RaiseRevision(max(1, self._revision + random.randint(-8, 8))): 1,
            lambda: OpenSession(pick(_OWNERS)): 4,
            lambda: CloseSession(self._recent(list(self._serials))): 1,
            self._set_user: 3,
            lambda: RemoveUser(pick(_USERS)): 1,
        }
        if self.level >= JOURNAL_LEVEL:
            weights[lambda: EnableHistory(self._prefix(), pick((1, 2, 20)), pick((1_500, 8_000)))] = 5
            weights[lambda: EraseHistory(self._prefix())] = 2
        if self.level >= JOIN_LEVEL:
            weights[self._join] = 5
        while True:
            [draw] = random.choices(list(weights), list(weights.values()))
            command = draw()
            if level_of(command) <= self.level:
                return command

    def _in_session(self, command: Simple) -> Once:
        client = self._recent(list(self._serials))
        self._serials[client] += self._random.choice((1, 1, 2))
        return Once(client, self._serials[client], command)

    # --- lock queues -----------------------------------------------------------------------------

    def _command_for_queue(self) -> Command:
        """Return a join in a session, its retry or its withdrawal, or a write to the key of a join."""
        if self._planned:
            return self._planned.pop(0)
        kind = self._random.random()
        if kind < 0.4 or not self._joins:
            join = self._in_session(self._join())
            self._joins = [*self._joins[-_RECENT_COUNT:], join]
            # If the withdrawal overtakes the join, the join is sent later, like a retry.
            return self._withdrawal(join) if self._chance(0.25) else join
        if kind < 0.65:
            return self._withdrawal(self._recent(self._joins))
        if kind < 0.8 or self._joined is None:
            return self._recent(self._joins)
        (join, key, lease), self._joined = self._joined, None
        self._planned = [*self._disturbance(key, lease), join]
        return self._planned.pop(0)

    def _disturbance(self, key: bytes, lease: int) -> list[Command]:
        """Return commands that change the key of a join, or end its lease."""
        put_again = Transaction(then=(Put(key, b"", lease),))
        other_end = DeleteRange(self._keys[-1], ends_lease=self._random.choice(self._leases[-_RECENT_COUNT:]))
        last_write = Transaction(then=(Put(self._keys[0], b"1"), other_end, DeleteRange(key, ends_lease=lease)))
        # With a second key, the lease can end some commands before the key of the join is deleted.
        slow_end = Transaction(then=(Put(self._keys[0], b"1", lease), DeleteRange(self._keys[-1], ends_lease=lease)))
        ways: list[list[Command]] = [
            [Delete(key)],
            [Delete(key), put_again],
            [put_again],
            [Set(key, b"")],
            [last_write],
            [slow_end],
        ]
        return self._random.choice(ways)

    def _join(self) -> Transaction:
        random, pick = self._random, self._random.choice
        owner = "ada" if self._chance(0.7) else pick(_OWNERS)
        join = Join(pick(self._keys) + b"/", pick(VALUES), random.randint(1, TTL_SECONDS), owner)
        reads = tuple(self._read() for _ in range(pick((0, 1, 2))))
        if self._chance(0.8):
            return Transaction(then=(*reads, join))
        return Transaction((self._compare(),), (*reads, join), (self._operation(depth=0),))

    def _withdrawal(self, once: Once) -> Withdraw:
        """Return a withdrawal of this join, and sometimes of other serial numbers. It usually has the owner of the join."""
        assert isinstance(once.command, Transaction) and once.command.join
        pick = self._random.choice
        serials = [max(1, once.serial + self._random.randint(-4, 2)) for _ in range(pick((0, 0, 1, 3)))]
        if self._chance(0.3):
            serials += [other.serial for other in self._joins if other.client == once.client]
        serials.insert(self._random.randint(0, len(serials)), once.serial)
        return Withdraw(once.client, tuple(serials), once.command.join.owner if self._chance(0.75) else pick(_OWNERS))

    # --- transactions ----------------------------------------------------------------------------

    def _transaction(self) -> Transaction:
        while True:
            transaction = self._any_transaction(_DEPTH)
            try:
                transaction.check()
            except ValueError:  # The transaction writes the same key twice, which is invalid.
                continue
            return transaction

    def _any_transaction(self, depth: int) -> Transaction:
        pick = self._random.choice
        return Transaction(
            tuple(self._compare() for _ in range(pick((0, 0, 1, 2)))),
            tuple(self._operation(depth) for _ in range(pick((0, 1, 2, 2, 3, 4)))),
            tuple(self._operation(depth) for _ in range(pick((0, 0, 1, 2)))),
        )

    def _compare(self) -> Compare:
        pick = self._random.choice
        target: Target = pick(get_args(Target))
        operand: bytes | int = pick((0, 1, 2, max(0, self._revision - self._random.randrange(5))))
        if target == "value":
            operand = pick(VALUES)
        elif target == "lease":
            operand = pick((0, self._lease()))
        return Compare(self._key(), target, pick(get_args(Relation)), operand, self._end())

    def _operation(self, depth: int) -> Operation:
        kind, chance = self._random.random(), self._chance
        if kind < 0.1 and self.level >= 2:
            ttl_seconds, amount = self._ttl_seconds(), self._random.choice((1, 1, -3, 10**30))
            return Increment(self._key(), amount, ttl_seconds, self._random.choice(_OWNERS) if ttl_seconds else "")
        if kind < 0.55:
            return self._put()
        if kind < 0.75:
            ends_lease = self._lease() if self.level >= JOIN_LEVEL and chance(0.25) else 0
            return DeleteRange(self._key(), self._end(), chance(0.5), ends_lease)
        if kind < 0.9 or not depth:
            return self._read()
        return self._any_transaction(depth - 1)

    def _read(self) -> GetRange:
        from_end = self.level >= JOIN_LEVEL and self._chance(0.4)
        return GetRange(self._key(), self._end(), self._random.choice((None, 1, 2)), self._chance(0.3), from_end)

    def _put(self) -> Put:
        """Return a `Put` whose fields are chosen independently of each other, except that `owner` needs `ttl_seconds`.

        The HTTP API rejects some of these combinations, but an application can submit them directly to a node.
        """
        random, chance = self._random, self._chance
        ttl_seconds = self._ttl_seconds()
        return Put(
            self._key(),
            random.choice(VALUES),
            lease=self._lease() if chance(0.4) else 0,
            wants_previous=chance(0.3),
            ignore_value=chance(0.08),
            ignore_lease=chance(0.15),
            ttl_seconds=ttl_seconds,
            owner=random.choice(_OWNERS) if ttl_seconds else "",
        )

    # --- fields ----------------------------------------------------------------------------------

    def _ttl_seconds(self) -> int:
        return self._random.randint(1, TTL_SECONDS) if self.level and self._chance(0.25) else 0

    def _advance_time(self) -> AdvanceTime:
        self._time_ms += self._random.choice((0, 1, 1000, 1000, 3000))
        return AdvanceTime(self._time_ms)

    def _set_user(self) -> SetUser:
        pick = self._random.choice
        name, role = pick(_USERS), pick(ROLES)
        rule = Rule(self._key(), pick(("read", "write")) if role == "write" else "read")
        rules = None if role == "admin" else pick((None, (), (rule,)))
        user = User(name, role, pick((None, _PASSWORD_HASH)), pick(((), (_TOKEN_HASH,))), rules)
        return SetUser(user, pick((0, self._user_indexes.get(name, 0))))

    def _chance(self, share: float) -> bool:
        return self._random.random() < share

    def _key(self) -> bytes:
        return self._expiring_key if self._chance(0.25) else self._random.choice(self._keys)

    def _prefix(self) -> str:
        return self._key().decode(errors="replace")[: self._random.choice((1, 2))]

    def _end(self) -> bytes | None:
        return self._random.choice((None, None, None, TO_THE_LAST, self._key()))

    def _lease(self) -> int:
        return self._expiring_lease if self._chance(0.4) else self._recent(self._leases)

    def _recent[T](self, items: Sequence[T]) -> T:
        """Return one of the last few items, usually the very last."""
        return items[-1] if self._chance(0.7) else self._random.choice(items[-_RECENT_COUNT:])

    def _remember_times_to_live(self, transaction: Transaction, done: Transacted | TransactionDone) -> None:
        for operation, result in zip(transaction.then if done.succeeded else transaction.otherwise, done.results, strict=True):
            if isinstance(operation, Transaction) and isinstance(result, TransactionDone):
                self._remember_times_to_live(operation, result)
            elif isinstance(operation, Put | Increment) and isinstance(result, PutDone) and operation.ttl_seconds:
                self._expiring_key, self._expiring_lease = operation.key, result.record.lease
