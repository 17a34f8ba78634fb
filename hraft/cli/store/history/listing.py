"""Prints past changes, and what the history may be missing."""

from __future__ import annotations

from datetime import datetime, timezone
from itertools import groupby
from operator import attrgetter
from typing import Final

from hraft import limits
from hraft.cli.printing import counted, shown
from hraft.cli.session import Session
from hraft.cli.store.history.reading import PastChange, PastChanges, Selection, read_changes
from hraft.client.client import Client
from hraft.operating_system.shell import quote

#: A revision with more keys than this is folded into one line.
_UNFOLDED_KEYS_COUNT: Final = 10
#: A value is cut to this length. If the beginning is cut, `_CONTEXT_CHARACTERS_COUNT` characters precede the first difference.
_VALUE_CHARACTERS_COUNT: Final = 40
_CONTEXT_CHARACTERS_COUNT: Final = 18


async def list_changes(session: Session, client: Client, selection: Selection, limit: int) -> list[PastChange]:
    """Print up to `limit` lines of the latest changes, and return these changes."""

    def lines_of(changes: list[PastChange]) -> list[list[PastChange]]:
        return [[change] for change in changes] if session.printing.is_json else _folded(changes)

    # The last revision of a page may be incomplete, so its lines may yet be folded.
    past = await read_changes(session, client, selection, 0, lambda found: len(lines_of(found)) > limit + _UNFOLDED_KEYS_COUNT)
    all_lines = lines_of(past.changes)
    lines = all_lines[:limit]
    changes = [change for line in lines for change in line]
    if session.printing.is_json:
        for change in changes:
            session.printing.document(change.document)
    elif lines:
        session.printing.table(("REVISION", "TIME", "USER", "KEY", "OLD", "NEW"), map(_row, lines), keeps_columns=True)
    if len(changes) > len(lines):
        session.note("to list each key of a large revision, pass --json, or use `hraft undo --dry-run`")
    if len(all_lines) > limit:
        session.note("there are older changes; `hraft history` lists more of them with a higher --limit")
    _note_reach(session, selection, past, changes)
    return changes


def _note_reach(session: Session, selection: Selection, past: PastChanges, changes: list[PastChange]) -> None:
    reach = f"the history reaches back to revision {past.since_revision + 1}"
    session.note(reach if changes else f"no changes were found; {reach}, and leaves out keys that expire")
    if limited := [change for change in changes if change.is_at_limit]:
        session.note(
            f"only the last {limits.JOURNAL_CHANGES_COUNT} changes of each key are recorded, so older changes may be missing, "
            f"such as those of {shown(limited[0].key)} before revision {limited[0].revision}",
        )
    if not any(selection.name.startswith(journal["prefix"].encode()) for journal in past.journals):
        folder, slash, _ = selection.name.partition(b"/")
        prefix = quote(shown(folder + slash)) if folder and slash and not past.journals else "PREFIX"
        session.note(
            f"to record users and times, and to keep changes longer, an admin runs: hraft history --prefix {prefix} --enable",
        )
    elif not all(change.is_from_journal for change in changes):
        session.note("a change has no user and time if it is from before --enable, or exceeds the limits of the recording")


def _folded(changes: list[PastChange]) -> list[list[PastChange]]:
    """Return the changes for each line of the table."""
    lines = []
    for _, group in groupby(changes, attrgetter("revision")):
        of_revision = list(group)
        if len(of_revision) > _UNFOLDED_KEYS_COUNT:
            lines.append(of_revision)
        else:
            lines += [[change] for change in of_revision]
    return lines


def _row(changes: list[PastChange]) -> tuple[str, ...]:
    change = next((each for each in changes if each.user is not None), changes[0])
    author = str(change.revision), shown_time(change.time_seconds), shown((change.user or "-").encode())
    if len(changes) > 1:
        deleted_count = sum(each.new is None and not each.expires and not each.is_dropped for each in changes)
        keys = f"{shown(changes[0].key)} … ({counted(len(changes), 'key')})"
        return *author, keys, "", f"({deleted_count} deleted)" if deleted_count else ""
    if change.is_dropped:
        return *author, shown(change.key), "(not kept)", "(not kept)"
    old, new = shown_values(change.old, change.new)
    return *author, shown(change.key), "(expiring)" if change.had_lease else old, "(expires)" if change.expires else new


def shown_time(time_seconds: int | None) -> str:
    """Format a time in UTC."""
    return "-" if time_seconds is None else f"{datetime.fromtimestamp(time_seconds, timezone.utc):%Y-%m-%dT%H:%M:%SZ}"


def shown_values(old: bytes | None, new: bytes | None) -> tuple[str, str]:
    """Return the two values of a change as short, printable texts. Of long values, return the part where they begin to differ."""
    old_text, new_text = ((value or b"").decode("utf-8", "surrogateescape") for value in (old, new))
    start = 0
    if max(len(old_text), len(new_text)) > _VALUE_CHARACTERS_COUNT:
        differences = (place for place, pair in enumerate(zip(old_text, new_text, strict=False)) if pair[0] != pair[1])
        start = max(0, next(differences, min(len(old_text), len(new_text))) - _CONTEXT_CHARACTERS_COUNT)
    if old is None or new is None:
        return "(none)" if old is None else _part(old_text, start), "(deleted)" if new is None else _part(new_text, start)
    end = start + _VALUE_CHARACTERS_COUNT
    is_rest_equal = old_text.endswith(new_text[end:]) and new_text.endswith(old_text[end:])
    return _part(old_text, start), _part(new_text, start) + ("" if is_rest_equal else " (more differs; see --json)")


def _part(text: str, start: int) -> str:
    end = start + _VALUE_CHARACTERS_COUNT
    part = shown(text[start:end].encode("utf-8", "surrogateescape"))
    if start:
        part = f"…{part}"
    if end < len(text):
        part = f"{part}…"
    # Quotes make an empty value visible, and also spaces at its ends.
    return part if part and part == part.strip() else f'"{part}"'
