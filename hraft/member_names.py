"""Converts between the names of cluster members and their ids in Raft.

The id of a voter belongs to one data directory and is never reused, because Raft counts votes and acknowledged entries by id. But
operators, dashboards and commands want a machine to keep its name when its disk is replaced. So the first node with a given name
uses the name as its id, and a node that replaces a voter of that name adds a random number: `node1`, then `node1 (4f9c2a1b)`.

Raft, its log and the connections between nodes use ids. What people see uses names, although some log and error messages show
ids. A name cannot be mistaken for an id with a number, because `--id` accepts no spaces.
"""

import re
from collections.abc import Iterable

_LATER_ID = re.compile(r"(.+) \([0-9a-f]{8}\)")
_NAME = re.compile(r"[!-~]{1,128}")


def check_name(name: str) -> None:
    """Raise ValueError if `--id` does not accept this name."""
    if not _NAME.fullmatch(name):
        raise ValueError(f"{name[:200]!r}: an id is 1 to 128 printable ASCII characters without spaces")


def name_of(member_id: str) -> str:
    """Return the member name for an id: `node1` for `node1 (4f9c2a1b)`. A plain name is returned unchanged."""
    found = _LATER_ID.fullmatch(member_id) if member_id.endswith(")") else None
    return member_id if found is None else found[1]


def later_id(name: str, number: int) -> str:
    """Return the id of a node whose name has been used before. `number` is random, below 2**32."""
    return f"{name} ({number:08x})"


def find_id(name: str, member_ids: Iterable[str]) -> str | None:
    """Return the id in `member_ids` that matches `name`, which may be a member name or a full id. None if there is none."""
    return next((each for each in member_ids if name in (each, name_of(each))), None)
