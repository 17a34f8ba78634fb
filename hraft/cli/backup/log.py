"""The `hraft log` commands, which read the data directory of a stopped node."""

import sys
from collections import Counter
from typing import Any

import click

from hraft.cli.backup.data_directory import Contents, diagnose_contents, held, read_contents, state_at
from hraft.cli.printing import field, print_error, shown
from hraft.cli.session import NO, Session, bytes_of, offline, pass_session
from hraft.errors import LogCorrupted
from hraft.kv.commands import prefix_end
from hraft.kv.records import Record
from hraft.operating_system.shell import quote
from hraft.storage.files import data_loss_advice


@click.group("log")
def log() -> None:
    """Inspect the data directory of a stopped node."""


def _end_where_damaged(session: Session, contents: Contents) -> None:
    """Exit with an error if the log is damaged, because the command's output covers only the entries before the damage."""
    if contents.unreadable:
        session.fail(LogCorrupted(f"{'; '.join(contents.unreadable)}. {data_loss_advice(contents.path)}"))
    if contents.damage is not None:
        session.fail(contents.damage)


@log.command()
@click.argument("directory")
@pass_session
@offline
def verify(session: Session, directory: str) -> None:
    """Check all files in DIRECTORY. Print each problem with its solution; exit code 1 if a node could not start from it."""
    with held(directory) as path:
        contents = read_contents(path)
    verdicts, printing = diagnose_contents(contents), session.printing
    for verdict in verdicts:
        document = {"damage": verdict.is_damage, "problem": verdict.problem, "advice": verdict.advice}
        severity = "damaged" if verdict.is_damage else "harmless"
        printing.result(document, f"{severity}: {verdict.problem}", f"    {verdict.advice}")
    is_damaged = any(verdict.is_damage for verdict in verdicts)
    if not verdicts:
        printing.remark(f"{path}: valid, up to entry {contents.log.next_index - 1}")
    sys.exit(NO if is_damaged else 0)


@log.command()
@click.argument("directory")
@click.option("--from", "first_index", type=click.IntRange(min=1), help="Index of the first entry to print.")
@click.option("--to", "last_index", type=click.IntRange(min=1), help="Index of the last entry to print.")
@pass_session
@offline
def cat(session: Session, directory: str, first_index: int | None, last_index: int | None) -> None:
    """Print the log entries in DIRECTORY as JSON lines. Entries that a later leader has overwritten are omitted."""
    if first_index is not None and last_index is not None and first_index > last_index:
        raise click.UsageError(f"--from {first_index} is greater than --to {last_index}: use a lower --from")
    with held(directory, advice=f"; to see the log of a running node, run `grep . {quote(directory)}/log/*.jsonl`") as path:
        contents = read_contents(path)
    for entry in contents.log.entries:
        if (first_index is None or first_index <= entry.index) and (last_index is None or entry.index <= last_index):
            session.printing.raw(entry.line)
    _end_where_damaged(session, contents)


@log.command()
@click.argument("directory")
@pass_session
@offline
def stat(session: Session, directory: str) -> None:
    """Print statistics about the log and the snapshots in DIRECTORY."""
    with held(directory) as path:
        contents = read_contents(path)
    found, printing = _counted(contents), session.printing
    if printing.is_json:
        printing.document(found)
    else:
        for name, value in found.items():
            for each in value or ["none"] if isinstance(value, list) else [value]:
                printing.line(f"{name}\t{shown(_told(each).encode())}")
    _end_where_damaged(session, contents)


def _told(value: Any) -> str:
    if value is None:
        return "none"  # Of all statistics, only `voted_for` can be None.
    return "  ".join(f"{key}={part}" for key, part in value.items()) if isinstance(value, dict) else str(value)


def _counted(contents: Contents) -> dict[str, Any]:
    log = contents.log
    terms = Counter(entry.term for entry in log.entries)
    return {
        "cluster_id": contents.identity.cluster_id,
        "node_id": contents.identity.node_id,
        "term": log.hard_state.term,
        "voted_for": log.hard_state.voted_for,
        "first_index": log.first_index,
        "last_index": log.next_index - 1,
        "entries": len(log.entries),
        "kinds": dict(Counter(entry.kind.value for entry in log.entries)),
        "batches": sum(segment.batches_count for segment in contents.segments),
        "bytes": sum(segment.size_bytes for segment in contents.segments),
        "terms": [{"term": term, "entries": count} for term, count in sorted(terms.items())],
        "segments": [
            {"name": each.name, "bytes": each.size_bytes, "batches": each.batches_count, "last_index": each.last_index}
            for each in contents.segments
        ],
        "snapshots": [
            {"name": each.name, "bytes": each.size_bytes, "sound": each.snapshot is not None} for each in contents.snapshots
        ],
    }


@log.command()
@click.argument("directory")
@click.option(
    "--to-index", type=click.IntRange(min=1), help="Show the state after the entry with this index [default: the last entry]."
)
@click.option("--prefix", default="", help="Show only keys with this prefix.")
@click.option("--json", "is_json", is_flag=True, help="Print one JSON object per line.")
@pass_session
@offline
def replay(session: Session, directory: str, to_index: int | None, prefix: str, is_json: bool) -> None:
    """Show the keys and values as they were after a log entry.

    The result may include the last entries of the log even if they were never committed, because the data of a single node does
    not show whether its last entries were committed.
    """
    with held(directory) as path:
        contents = read_contents(path)
        if to_index is None or to_index >= contents.log.next_index:
            _end_where_damaged(session, contents)
        state, printing = state_at(contents, to_index), session.printing
    for repair in state.repairs:
        print_error(f"hraft: {repair}")
    begin = bytes_of(prefix)
    for key, record in state.store.range(begin, prefix_end(begin)):
        if is_json or printing.is_json:
            printing.document(_document(key, record))
        else:
            printing.line(f"{shown(key)}\t{shown(record.value)}")


def _document(key: bytes, record: Record) -> dict[str, Any]:
    revisions = {"create_revision": record.create_revision, "mod_revision": record.mod_revision, "version": record.version}
    return {**field("key", key), **field("value", record.value), **revisions, "lease": record.lease or None}
