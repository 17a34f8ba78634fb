"""The subcommand undo. It runs in the client, with the user's ordinary permissions."""

from __future__ import annotations

import re
import sys
from typing import Final

import click

from hraft.cli.printing import counted, field, shown
from hraft.cli.session import USAGE, Session, bytes_of, pass_session
from hraft.cli.store.bulk_write import check_permissions
from hraft.cli.store.hints import hint_at_prefix
from hraft.cli.store.history.listing import list_changes, shown_values
from hraft.cli.store.history.reading import Selection, read_changes
from hraft.cli.store.history.undo_plan import UndoPlan, UndoRefused, plan_undo
from hraft.cli.store.history.undo_writing import write_reversals
from hraft.client.client import Client
from hraft.client.transactions import Put

#: The number of changes that are shown if the user names no revision, and the number of obstacles in an error message.
_SHOWN_COUNT: Final = 10


@click.command("undo")
@click.argument("words", nargs=-1, metavar="[KEY] [REVISION]...")
@click.option("--prefix", help="Put back the keys with this prefix, in place of one KEY.")
@click.option("--dry-run", "is_dry_run", is_flag=True, help="Print the keys that would change, and write nothing.")
@click.option("--partial", "is_partial", is_flag=True, help="Skip the keys that cannot be put back, and put back the others.")
@pass_session
def undo(session: Session, words: tuple[str, ...], prefix: str | None, is_dry_run: bool, is_partial: bool) -> None:
    """Undo the changes that each REVISION made to KEY, or to the keys with a prefix.

    `hraft history` lists the revisions. Without a REVISION, this command only shows the latest changes, and exits with code 2.

    Nothing is written, and the exit code is 5, if a key was changed again, has a lease, had one before the change, or is a job
    checkpoint. To undo later changes as well, name their revisions, too. Keys that are already back are skipped, so a second run
    is safe. Up to 128 keys are written atomically. No settings model is validated.
    """
    if prefix is None and words:
        name, *numbers = words
    else:
        name, numbers = prefix or "", list(words)
    if not name:
        raise click.UsageError("pass a KEY, or a --prefix that is not empty, as in: hraft undo web/page_size 4712")
    for number in numbers:
        if not re.fullmatch(r"[1-9][0-9]{0,17}", number):
            raise click.UsageError(
                f"{number!r} is not a revision; pass one KEY or --prefix, and then numbers from `hraft history`"
            )
    selection = Selection(bytes_of(name), is_prefix=prefix is not None)
    if not numbers:
        _suggest(session, selection, name)
        sys.exit(USAGE)
    if selection.is_prefix and name[-1].isalnum():
        session.warn(f"{name!r} has no slash at its end, so it also selects keys such as {name + 'x/a'!r}")
    session.run(lambda client: _undo(session, client, selection, set(map(int, numbers)), is_dry_run, is_partial))


def _suggest(session: Session, selection: Selection, name: str) -> None:
    changes = session.run(lambda client: list_changes(session, client, selection, _SHOWN_COUNT))
    if not changes:
        hint_at_prefix(session, name, "undo --prefix", is_key=not selection.is_prefix)
        session.note("nothing was written; pass a KEY or a --prefix, and then a revision")
        return
    newest = [change for change in changes if change.revision == changes[0].revision]
    if len(newest) == 1:
        selection = Selection(newest[0].key, is_prefix=False)
    session.note(f"nothing was written; to undo the newest change: {selection.undo_command(session, [newest[0].revision])}")


async def _undo(
    session: Session, client: Client, selection: Selection, revisions: set[int], is_dry_run: bool, is_partial: bool
) -> None:
    past = await read_changes(session, client, selection, min(revisions) - 1)
    plan = await plan_undo(client, selection, past, revisions)
    if plan.obstacles and not (is_partial and (plan.reversals or plan.unchanged_keys)):
        raise _refusal(plan)
    for obstacle in plan.obstacles:
        session.warn(f"skipped: {obstacle}")
    for warning in plan.warnings:
        session.warn(warning)
    await check_permissions(session, client, [Put(reversal.key, b"") for reversal in plan.reversals])
    if not is_dry_run:
        await write_reversals(session, client, selection, plan.reversals, past.revision)
    _print_result(session, plan, is_dry_run)


def _refusal(plan: UndoPlan) -> UndoRefused:
    reasons = plan.obstacles[:_SHOWN_COUNT]
    if len(plan.obstacles) > _SHOWN_COUNT:
        reasons.append(f"and {len(plan.obstacles) - _SHOWN_COUNT} more")
    if plan.reversals:
        reasons.append(f"--partial puts back the other {counted(len(plan.reversals), 'key')}")
    return UndoRefused(f"nothing was undone: {'; '.join(reasons)}")


def _print_result(session: Session, plan: UndoPlan, is_dry_run: bool) -> None:
    printing = session.printing
    if printing.is_json:
        for key, _, wanted, _ in plan.reversals:
            if wanted is None:
                printing.document({"change": "deleted", **field("key", key)})
            else:
                printing.document({"change": "restored", **field("key", key), **field("value", wanted)})
        printing.document({"changed": len(plan.reversals), "unchanged": len(plan.unchanged_keys), "skipped": len(plan.obstacles)})
        return
    if plan.reversals:
        rows = [(shown(each.key), *shown_values(each.current, each.wanted)) for each in plan.reversals]
        printing.table(("KEY", "FROM", "TO"), rows)
    line = f"{counted(len(plan.reversals), 'key')} {'would be put back' if is_dry_run else 'put back'}"
    if plan.unchanged_keys:
        line += f", {len(plan.unchanged_keys)} already back"
    if plan.obstacles:
        line += f", {len(plan.obstacles)} skipped"
    printing.line(line)
