"""Random commands for the key-value store: every command, operation and field, mixed in every way.

The simulator and the tests of the store all draw from here. `test_random_commands.py` fails for anything
that `hraft.kv.commands` declares and that is never drawn.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random
from typing import get_args

from hraft.feature_level import FEATURE_LEVEL
from hraft.kv.commands import (
    TO_THE_LAST,
    AdvanceTime,
    CloseSession,
    Command,
    Compact,
    Compare,
    Delete,
    DeleteRange,
    ExpireLeases,
    GetRange,
    GrantLease,
    Increment,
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
    encode_command,
    level_of,
)
from hraft.kv.results import LeaseGranted, PutDone, Result, SessionOpened, Transacted, TransactionDone, Written
from hraft.kv.users import ROLES, Rule, User

KEYS = (b"a", b"a/b", b"a/c", b"b", b"c", b"\xff")
VALUES = (b"", b"1", b"2", b" -07\n", b"\xfe", b"long" * 50)
#: The longest time to live that is drawn.
TTL_SECONDS = 4
_OWNERS = ("", "ada", "web")
_USERS = ("ada", "web")
_PASSWORD_HASH = "scrypt$10$1$1$" + "A" * 12 + "$" + "B" * 24
_TOKEN_HASH = "sha256$" + "0" * 64
#: The id of no lease and no session.
_UNKNOWN_ID = 2**40
#: How many of the last leases, sessions and writes in sessions are used again.
_RECENT_COUNT = 4
_DEPTH = 2


class RandomCommands:
    """Draws commands for a cluster with the feature level `level`, which may be raised at any time.

    Pass each result to `applied`. Then most commands use leases, sessions and revisions that exist, or did a moment ago.
    Without `sets_time`, the time of the store is left to a leader.
    """

    def __init__(self, random: Random, keys: Sequence[bytes] = KEYS, level: int = FEATURE_LEVEL, sets_time: bool = True) -> None:
        self.level = level
        self._sets_time = sets_time
        self._time_ms = 0
        self._random = random
        self._keys = keys
        self._revision = 0
        self._leases = [_UNKNOWN_ID]
        #: The last key that got a time to live, and its lease. Both end together and soon, so they are drawn more often.
        self._expiring_key, self._expiring_lease = keys[0], _UNKNOWN_ID
        #: The last serial of each session.
        self._serials = {_UNKNOWN_ID: 0}
        self._repeatable: list[Once] = []
        #: The entry that has last set each user.
        self._user_indexes: dict[str, int] = {}

    def applied(self, index: int, command: Command, result: Result) -> None:
        """Use what a command has created from now on."""
        simple = command.command if isinstance(command, Once) else command
        self._revision = max(self._revision, getattr(result, "revision", 0))
        if isinstance(result, LeaseGranted):
            self._leases.append(result.lease)
        elif isinstance(result, Transacted):
            assert isinstance(simple, Transaction)
            self._remember_times_to_live(simple, result)
        elif isinstance(result, SessionOpened):
            self._serials.setdefault(result.client, 0)
        elif isinstance(simple, SetUser) and isinstance(result, Written):
            self._user_indexes[simple.user.name] = index

    def encode(self, command: Command) -> bytes:
        """Encode a command for this level or a lower one: a program may still use the encoding of an earlier release."""
        return encode_command(command, self._random.randint(level_of(command), self.level))

    def command(self) -> Command:
        """Draw any command. Some are writes in a session: new ones, repetitions, and others with a serial that was used."""
        random = self._random
        kind = random.random()
        if kind < 0.7 or len(self._serials) == 1:
            return self.simple()
        if kind < 0.76 and self._repeatable:
            once = random.choice(self._repeatable)
            return once if kind < 0.75 else Once(once.client, once.serial, self.simple())
        client = self._recent(list(self._serials))
        self._serials[client] += random.choice((1, 1, 2))
        once = Once(client, self._serials[client], self.simple())
        self._repeatable = [*self._repeatable[-_RECENT_COUNT:], once]
        return once

    def simple(self) -> Simple:
        """Draw a command that may be part of a session."""
        random, pick = self._random, self._random.choice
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
        while True:
            [draw] = random.choices(list(weights), list(weights.values()))
            command = draw()
            if level_of(command) <= self.level:
                return command

    # --- transactions ----------------------------------------------------------------------------

    def _transaction(self) -> Transaction:
        while True:
            transaction = self._any_transaction(_DEPTH)
            try:
                transaction.check()
            except ValueError:  # It writes a key twice.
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
            return DeleteRange(self._key(), self._end(), chance(0.5))
        if kind < 0.9 or not depth:
            return GetRange(self._key(), self._end(), self._random.choice((None, 1, 2)), chance(0.3))
        return self._any_transaction(depth - 1)

    def _put(self) -> Put:
        """Draw each field on its own, also in combinations that the HTTP API refuses: programs can submit them."""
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

    def _end(self) -> bytes | None:
        return self._random.choice((None, None, None, TO_THE_LAST, self._key()))

    def _lease(self) -> int:
        return self._expiring_lease if self._chance(0.4) else self._recent(self._leases)

    def _recent(self, ids: Sequence[int]) -> int:
        """Draw one of the last ids, mostly the very last."""
        return ids[-1] if self._chance(0.7) else self._random.choice(ids[-_RECENT_COUNT:])

    def _remember_times_to_live(self, transaction: Transaction, done: Transacted | TransactionDone) -> None:
        for operation, result in zip(transaction.then if done.succeeded else transaction.otherwise, done.results, strict=True):
            if isinstance(operation, Transaction) and isinstance(result, TransactionDone):
                self._remember_times_to_live(operation, result)
            elif isinstance(operation, Put | Increment) and isinstance(result, PutDone) and operation.ttl_seconds:
                self._expiring_key, self._expiring_lease = operation.key, result.record.lease
