"""Decides which keys `hraft undo` may put back, so that it overwrites only the changes that the user has named."""

from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Collection
from typing import Final, NamedTuple, TypeAlias

from hraft import limits
from hraft.checkpoints import is_checkpoint
from hraft.cli.printing import quoted
from hraft.cli.store.history.reading import PastChange, PastChanges, Selection
from hraft.client.results import KeyValue
from hraft.errors import HraftError
from hraft.kv.counters import number_in

ADVICE_FOR_RANGES: Final = "to reset a prefix to a revision, use `hraft export --revision`: docs/use/history.md#from-a-backup"
#: A function that yields each of the given keys with its record, or with None if the key does not exist.
ReadKeys: TypeAlias = Callable[[list[bytes]], AsyncIterator[tuple[bytes, KeyValue | None]]]


class UndoRefused(HraftError):
    """Nothing was written, because the undo would be incomplete, or would overwrite another change."""


class Reversal(NamedTuple):
    """The write that puts one key back. A value of None stands for an absent key."""

    key: bytes
    current: bytes | None
    wanted: bytes | None
    #: The write must fail unless the key still has this `mod_revision`, which is 0 for an absent key.
    mod_revision: int


class UndoPlan(NamedTuple):
    reversals: list[Reversal]
    #: The reasons why other keys cannot be put back.
    obstacles: list[str]
    warnings: list[str]
    #: The keys that already have their earlier values.
    unchanged_keys: list[bytes]
    #: The keys whose obstacle is a later revision that the user has not named.
    overwritten_keys: list[bytes]


async def plan_undo(read_keys: ReadKeys, selection: Selection, past: PastChanges, revisions: Collection[int]) -> UndoPlan:
    """Read the keys that `revisions` have changed, and return the plan. Raises UndoRefused if a revision has no change.

    `past` must have all changes from the oldest of these revisions on.
    """
    keys_counts = Counter(change.revision for change in past.changes)
    if unknown := sorted(set(revisions) - set(keys_counts)):
        reason = _why_unknown(selection, past, unknown[0])
        if not selection.is_prefix and selection.name.isdigit():
            reason += f"; if {selection.name.decode()} is a revision, pass a KEY or --prefix before it"
        elif len(revisions) > 1 and min(revisions) > past.since_revision:
            reason += f"; {ADVICE_FOR_RANGES}"
        raise UndoRefused(f"nothing was undone: {reason}")
    plan = UndoPlan([], [], [], [], [])
    if min(revisions) <= past.since_revision:
        plan.obstacles.append(
            f"changes of revision {min(revisions)} may be missing, because only a part of {quoted(selection.name)} is "
            "recorded that far back; pass a recorded prefix"
        )
    changes_by_key = _since_first_named(past.changes, revisions)
    async for key, stored in read_keys(sorted(changes_by_key)):
        changes = changes_by_key[key]
        current = None if stored is None else stored.value
        if stored is not None and stored.lease is not None:
            plan.obstacles.append(f"{quoted(key)} has a lease")
        elif current == changes[0].old and not changes[0].is_dropped:
            plan.unchanged_keys.append(key)
        elif later := _later_revisions(changes, stored, revisions, past.revision):
            plan.obstacles.append(f"{quoted(key)} was changed again, at {later}")
            plan.overwritten_keys.append(key)
        elif reason := _obstacle(changes, stored):
            plan.obstacles.append(f"{quoted(key)} {reason}")
        else:
            may_be_counter = any(keys_counts[change.revision] == 1 and _may_be_increment(change) for change in changes)
            if may_be_counter and selection.is_prefix:
                plan.obstacles.append(f"{quoted(key)} may be a counter; if it is a setting, pass that key in place of --prefix")
                continue
            if may_be_counter:
                plan.warnings.append(f"if {quoted(key)} is a counter, setting it back makes it return the same numbers again")
            plan.reversals.append(Reversal(key, current, changes[0].old, 0 if stored is None else stored.mod_revision))
    if len(changes_by_key) > 1 and all(_may_be_increment(changes[0]) for changes in changes_by_key.values()):
        plan.warnings.append("all changed values are integers; a counter that is set back returns the same numbers again")
    return plan


def _why_unknown(selection: Selection, past: PastChanges, revision: int) -> str:
    if revision > past.revision:
        return f"revision {revision} does not exist yet; the store is at revision {past.revision}"
    if revision <= past.since_revision:
        return (
            f"the history of {quoted(selection.name)} reaches back only to revision {past.since_revision + 1}, "
            f"and not to {revision}; `hraft export --from-backup FILE` reads older values"
        )
    reason = f"the history of the {'prefix' if selection.is_prefix else 'key'} {quoted(selection.name)}"
    reason += f" has no change at revision {revision}"
    if any(change.is_at_limit for change in past.changes):
        reason += f", but only the last {limits.JOURNAL_CHANGES_COUNT} changes of each key are recorded"
    if not selection.is_prefix and selection.name.endswith(b"/"):
        reason += "; for all keys that begin with it, pass --prefix"
    return f"{reason}; `hraft history` lists the revisions"


def _since_first_named(changes: list[PastChange], revisions: Collection[int]) -> dict[bytes, list[PastChange]]:
    """Return all changes of each key from its oldest named revision on, oldest first."""
    by_key: dict[bytes, list[PastChange]] = defaultdict(list)
    for change in reversed(changes):
        if change.revision in revisions or change.key in by_key:
            by_key[change.key].append(change)
    return by_key


def _later_revisions(changes: list[PastChange], stored: KeyValue | None, revisions: Collection[int], read_revision: int) -> str:
    """Describe a key's revisions that the user has not named, or return an empty string.

    `read_revision` is the revision at which `changes` were read.
    """
    # Equal values prove nothing: a job's key may have been put back, and then deleted again by the worker that ran the job.
    later = [change.revision for change in changes if change.revision not in revisions]
    if stored is not None and stored.mod_revision > read_revision:
        later.append(stored.mod_revision)
    if not later:
        return ""
    named = " ".join(map(str, later[: limits.JOURNAL_CHANGES_COUNT]))
    if len(later) > limits.JOURNAL_CHANGES_COUNT:
        named += " …"
    return f"revision{'s' if len(later) > 1 else ''} {named}"


def _obstacle(changes: list[PastChange], stored: KeyValue | None) -> str:
    """Return why a key cannot be put back although all its revisions are named, or an empty string."""
    if any(change.is_dropped for change in changes):
        return "was changed again so often that its earlier value is no longer recorded"
    if any(change.had_lease for change in changes):
        return "had a lease"
    following_values = [*(change.old for change in changes[1:]), None if stored is None else stored.value]
    if following_values != [change.new for change in changes]:
        return "was changed again by a write that is not recorded, such as an increment; to set it anyway, use `hraft put`"
    if stored is not None and is_checkpoint(stored.key, stored.value):
        return "is the checkpoint of a job, which could run twice; if it is a setting, use `hraft put`"
    return ""


def _may_be_increment(change: PastChange) -> bool:
    """Return whether an increment could have made this change. The watch history cannot tell an increment from a put."""
    if change.old is not None and number_in(change.old) is None:
        return False
    return not change.is_from_journal and change.new is not None and number_in(change.new) is not None
