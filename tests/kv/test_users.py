"""Users of the cluster: what they may do with which keys, and how they are changed."""

from unittest import TestCase

from hypothesis import given
from hypothesis import strategies as st

from hraft.kv.commands import RemoveUser, SetUser, Simple, encode_command
from hraft.kv.ranges import TO_THE_LAST, is_within, prefix_end
from hraft.kv.results import NotDone
from hraft.kv.store import KeyValueStore
from hraft.kv.users import Access, Rule, User

SHORT = st.binary(max_size=2)
_BYTES = (0, 97, 255)
KEYS = [b"", b"\x01", b"\xfe", *(bytes([one]) for one in _BYTES), *(bytes([one, two]) for one in _BYTES for two in _BYTES)]
RULES = st.lists(st.builds(Rule, st.sampled_from(KEYS), st.sampled_from(["read", "write"])), max_size=4)


def user(*rules: Rule, role: str = "write") -> User:
    return User("u", role, rules=rules)  # type: ignore[arg-type]


class KeyTests(TestCase):
    """Rules by prefix."""

    def test_without_rules_the_role_applies_to_all_keys(self) -> None:
        """Without rules the role decides of all keys."""
        for role, may_write in (("read", False), ("write", True), ("admin", True)):
            asked = User("u", role)  # type: ignore[arg-type]
            self.assertEqual((True, may_write), (asked.may("read", b"", TO_THE_LAST), asked.may("write", b"k", None)))

    def test_write_permission_includes_reading(self) -> None:
        """The reverse is not true, and a rule of a reader never permits writing."""
        asked = user(Rule(b"w/", "write"), Rule(b"r/", "read"))
        self.assertEqual((True, True), (asked.may("read", b"w/1", None), asked.may("write", b"w/1", None)))
        self.assertEqual((True, False), (asked.may("read", b"r/1", None), asked.may("write", b"r/1", None)))
        self.assertFalse(user(Rule(b"w/", "write"), role="read").may("write", b"w/1", None))

    def test_no_rules_at_all(self) -> None:
        """An empty list of rules grants access to no key, not to all keys."""
        self.assertFalse(user().may("read", b"k", None))

    def test_the_last_prefix(self) -> None:
        """The range of the prefix 0xff has no upper bound, but the rule grants no key below the prefix."""
        asked = user(Rule(b"\xff", "read"))
        self.assertTrue(asked.may("read", b"\xff\xff", TO_THE_LAST))
        self.assertFalse(asked.may("read", b"\xfe", TO_THE_LAST))
        self.assertFalse(user(Rule(b"a", "read")).may("read", b"a", TO_THE_LAST))

    @given(RULES, st.sampled_from(KEYS), st.one_of(st.none(), st.sampled_from(KEYS)), st.sampled_from(["read", "write"]))
    def test_a_range_is_its_keys(self, rules: list[Rule], start: bytes, end: bytes | None, access: Access) -> None:
        """Access to a range requires access to each key in it: no way around a rule by asking for many."""
        if user(*rules).may(access, start, end):
            for key in KEYS:
                if is_within(key, start, end) and not (end is None and key != start):
                    given_by = [rule for rule in rules if key.startswith(rule.prefix) and access in ("read", rule.access)]
                    self.assertTrue(given_by, (key, start, end, rules))

    @given(SHORT)
    def test_a_rule_gives_its_prefix(self, prefix: bytes) -> None:
        """A user with a rule for a prefix may list it."""
        self.assertTrue(user(Rule(prefix, "write")).may("write", prefix, prefix_end(prefix)))

    def test_secrets_are_not_shown(self) -> None:
        """A user ends up in a traceback sooner or later."""
        self.assertNotIn("scrypt", repr(User("u", "read", "scrypt$...", ("sha256$...",))))
        self.assertNotIn("sha256", repr(User("u", "read", "scrypt$...", ("sha256$...",))))


class StoreTests(TestCase):
    """Users in the replicated state."""

    def setUp(self) -> None:
        self.store = KeyValueStore()

    def apply(self, index: int, command: Simple) -> str:
        """Return the result: "written", or the code of the refusal."""
        result = self.store.apply(index, encode_command(command))
        return result.code if isinstance(result, NotDone) else type(result).__name__.lower()

    def test_user_lifecycle(self) -> None:
        """Added, changed, and removed. The keys and their revision have nothing to do with it."""
        self.assertEqual("written", self.apply(3, SetUser(User("ada", "admin"))))
        self.assertEqual({"ada": User("ada", "admin", index=3)}, self.store.users)
        self.assertEqual("written", self.apply(4, SetUser(User("ada", "read"), replaces=3)))
        self.assertEqual({"ada": User("ada", "read", index=4)}, self.store.users)
        self.assertEqual("written", self.apply(5, RemoveUser("ada")))
        self.assertEqual("user_not_found", self.apply(6, RemoveUser("ada")))
        self.assertEqual(({}, 0, [], 0), (self.store.users, self.store.revision, self.store.range(), self.store.count()))
        self.assertEqual([], list(self.store.changes_after(0)))

    def test_no_change_is_lost(self) -> None:
        """The second of two admins who change a user at the same time, or add the same one, gets an error."""
        self.apply(3, SetUser(User("ada", "admin")))
        for replaces in (0, 2):
            self.assertEqual("user_changed", self.apply(4, SetUser(User("ada", "read"), replaces)))
        self.assertEqual("user_changed", self.apply(5, SetUser(User("bob", "read"), replaces=3)))
        self.assertEqual({"ada": User("ada", "admin", index=3)}, self.store.users)

    def test_each_change_is_noticed(self) -> None:
        """Each change replaces the `users` mapping: nodes compare it by identity, and a snapshot keeps the old one."""
        self.apply(3, SetUser(User("ada", "admin")))
        before, snapshot = self.store.users, self.store.snapshot()
        self.apply(4, SetUser(User("bob", "admin")))
        self.assertIsNot(before, self.store.users)
        self.assertEqual(["ada"], list(self.store.restored(snapshot).users))

    def test_users_are_carried_into_a_new_cluster(self) -> None:
        """A backup has the users, and so has the cluster that is restored from it."""
        self.apply(3, SetUser(User("ada", "admin")))
        self.store.continue_as_new_cluster(1000)
        self.assertEqual(["ada"], list(self.store.users))
