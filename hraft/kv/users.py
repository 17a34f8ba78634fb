"""Users and their permissions.

The store holds the users of the whole cluster. Each node can define additional users in a file (see `hraft.auth`). In both
places, a user is encoded as one line of JSON, with hashes of the password and the tokens:

    {"user":"ada","role":"admin","password":"scrypt$14$8$1$<salt>$<hash>"}
    {"user":"web","role":"write","tokens":["sha256$<hash>"],"keys":[{"prefix":"web/","access":"write"}]}
"""

import re
from base64 import b64decode
from functools import cached_property
from typing import Annotated, Final, Literal, TypeAlias

import msgspec
from msgspec import UNSET, UnsetType

from hraft import limits
from hraft.kv.encoding import Base64, Text, joined, split
from hraft.kv.ranges import TO_THE_LAST, prefix_end

Role: TypeAlias = Literal["read", "write", "admin"]
Access: TypeAlias = Literal["read", "write"]

#: Each role includes the permissions of those before it.
ROLES: Final[tuple[Role, ...]] = ("read", "write", "admin")


class Rule(msgspec.Struct, frozen=True):
    """Grants access to all keys that begin with `prefix`. Write access includes read access."""

    prefix: bytes
    access: Access


class User(msgspec.Struct, frozen=True, dict=True):
    """A user with a role, credentials, and optional rules that restrict access to some keys.

    If `rules` is None, the role applies to all keys. Otherwise, both the role and a rule must grant access.

    `password` and `tokens` are hashes, and `repr` omits them. `index` is the index of the log entry that last changed the user,
    or 0 for a user who is defined in a file.
    """

    name: str
    role: Role
    password: str | None = None
    tokens: tuple[str, ...] = ()
    rules: tuple[Rule, ...] | None = None
    index: int = 0

    def __repr__(self) -> str:
        return f"User({self.name!r}, {self.role!r}, rules={self.rules!r}, index={self.index})"

    def is_at_least(self, role: Role) -> bool:
        """Return whether this user's role is `role` or a higher role. This does not check the rules for keys."""
        return ROLES.index(self.role) >= ROLES.index(role)

    @cached_property
    def _prefixes(self) -> dict[Access, tuple[bytes, ...]]:
        """The key prefixes that grant each kind of access. They are cached, because one request can check thousands of keys."""
        rules = self.rules or ()
        writable = tuple(rule.prefix for rule in rules if rule.access == "write")
        return {"read": tuple(rule.prefix for rule in rules), "write": writable}

    def may(self, access: Access, start: bytes, end: bytes | None) -> bool:
        """Return whether the user has access to the key `start`, or to the whole range [start, end) if `end` is not None.

        A single rule must cover the whole range. The result does not depend on which keys exist, so a rejected request reveals
        nothing about the stored keys.
        """
        if access == "write" and not self.is_at_least("write"):
            return False
        if self.rules is None:
            return True
        prefixes = self._prefixes[access]
        if end is None:
            return start.startswith(prefixes)
        ends = (prefix_end(prefix) for prefix in prefixes if start.startswith(prefix))
        return any(last == TO_THE_LAST or (end != TO_THE_LAST and end <= last) for last in ends)


def check_user(user: User) -> None:
    """Raise ValueError if the user is invalid and must not be stored. The error message contains no secrets."""
    check_name(user.name)
    if user.password is not None:
        password_parts(user.password)
    for token in user.tokens:
        check_token_hash(token)
    if user.rules is not None and user.role == "admin":
        raise ValueError("an admin has access to all keys: omit the keys, or use the role write")
    if user.role == "read" and any(rule.access == "write" for rule in user.rules or ()):
        raise ValueError("a user with the role read cannot have keys with access write")


_NAME = re.compile(r"[!-9;-~]{1,128}")


def check_name(name: str) -> None:
    """Raise ValueError if a user name is invalid.

    A name cannot contain a colon, because HTTP Basic authentication separates the name from the password with a colon.
    """
    if not _NAME.fullmatch(name):
        # The message omits the name, because the caller may have passed "user:password" by mistake.
        raise ValueError("a user name must be 1 to 128 printable ASCII characters without spaces or colons")


# --- hashes -----------------------------------------------------------------------------------------


#: The highest accepted scrypt parameters. A password hash that is too expensive to verify would block all logins.
_HIGHEST_LOG_N, _HIGHEST_R, _HIGHEST_P = 17, 16, 4
#: The memory limit for scrypt: about twice what it needs to hash a password with the highest accepted parameters.
PASSWORD_HASH_BYTES: Final = 2 * 128 * 2**_HIGHEST_LOG_N * _HIGHEST_R

_BASE64 = r"[A-Za-z0-9+/]{4,172}={0,2}"
_PASSWORD = re.compile(rf"scrypt\$(\d{{1,2}})\$(\d{{1,2}})\$(\d)\$({_BASE64})\$({_BASE64})")
_TOKEN = re.compile(r"sha256\$[0-9a-f]{64}")


def password_parts(kept: str) -> tuple[int, int, int, bytes, bytes]:
    """Parse a stored scrypt password hash, and return log2(N), r, p, the salt and the hash bytes.

    Raise ValueError if the hash is invalid. The error message does not contain the hash.
    """
    found = _PASSWORD.fullmatch(kept)
    if found is None:
        raise ValueError("the hash of a password is scrypt$N$r$p$salt$hash; create one with `hraft users passwd`")
    log_n, r, p = (int(number) for number in found.groups()[:3])
    is_affordable = 10 <= log_n <= _HIGHEST_LOG_N and 1 <= r <= _HIGHEST_R and 1 <= p <= _HIGHEST_P
    if not is_affordable:
        most = f"{_HIGHEST_LOG_N}${_HIGHEST_R}${_HIGHEST_P}"
        raise ValueError(
            f"the cost of a password hash must be between scrypt$10$1$1 and scrypt${most}, not scrypt${log_n}${r}${p}"
        )
    salt, hashed = (b64decode(part, validate=True) for part in found.groups()[3:])
    if len(salt) < 8 or len(hashed) < 16:
        raise ValueError("a password hash needs at least 8 bytes of salt and 16 bytes of hash")
    return log_n, r, p, salt, hashed


def check_token_hash(kept: str) -> None:
    """Raise ValueError unless `kept` is a valid token hash. The error message does not contain the hash."""
    if not _TOKEN.fullmatch(kept):
        raise ValueError(
            "the hash of a token is sha256$ and 64 lowercase hexadecimal digits; create one with `hraft users token`"
        )


# --- JSON -------------------------------------------------------------------------------------------


class RuleRecord(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """The JSON representation of a rule."""

    access: Access
    prefix: Text = UNSET
    prefix_base64: Base64 = UNSET


class UserRecord(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """The JSON representation of a user."""

    user: str
    role: Role
    password: str | None = None
    tokens: Annotated[list[str], msgspec.Meta(max_length=limits.USER_TOKENS_COUNT)] = []
    keys: Annotated[list[RuleRecord], msgspec.Meta(max_length=limits.USER_RULES_COUNT)] | UnsetType = UNSET


def fields_of(user: User) -> tuple[str, Role, str | None, list[str], list[RuleRecord] | UnsetType]:
    """Return the field values that a `UserRecord` needs to represent this user, in the order of its fields."""
    rules = UNSET if user.rules is None else [RuleRecord(rule.access, *split(rule.prefix)) for rule in user.rules]
    return user.name, user.role, user.password, list(user.tokens), rules


def user_of(record: UserRecord, index: int = 0) -> User:
    """Convert a decoded JSON record to a `User`. Raise ValueError if `check_user` rejects the user."""
    rules = None if record.keys is UNSET else tuple(map(rule_of, record.keys))
    user = User(record.user, record.role, record.password, tuple(record.tokens), rules, index)
    check_user(user)
    return user


def rule_of(record: RuleRecord) -> Rule:
    """Convert a decoded JSON record to a `Rule`. Raise ValueError unless the record has exactly one prefix field."""
    return Rule(joined(record.prefix, record.prefix_base64), record.access)
