"""`hraft lock --show` and `hraft once --show`, which print who holds a lock, and `hraft lock --break`, which takes it away."""

from __future__ import annotations

import json
import sys
from functools import partial
from typing import Any

import click
import msgspec

from hraft.cli.printing import field, field_bytes, shown
from hraft.cli.session import NO, Session, bytes_of
from hraft.client.client import Client
from hraft.client.errors import Forbidden, LockTimeout, Refused
from hraft.client.transactions import Delete, Fence
from hraft.errors import HraftError, printable
from hraft.lock_keys import LockHolder
from hraft.operating_system.shell import quote

#: The checkpoint and the lock of a job have the job's name with this suffix (see `hraft.client.recipes.once`).
_JOB_SUFFIX = b"/once"
#: The number of other locks that are named if the requested lock is free.
_NAMED_COUNT = 5


def show_locks(session: Session, name: str | None) -> None:
    """Print the holders of the lock `name`, or of all locks if `name` is None. Exit with code 1 if the named lock is free."""
    found = _find(session, name)
    if session.printing.is_json:
        for each in found:
            session.printing.document(each)
    elif name is None and found:
        rows = [(shown(field_bytes(each, "name")), each["kind"], str(each["waiting_count"]), _holder(each)) for each in found]
        session.printing.table(("NAME", "KIND", "WAITING", "HELD BY"), rows)
    elif name is not None:
        for each in found:
            is_last = each is [other for other in found if other["kind"] == each["kind"]][-1]
            waiting = f"; {each['waiting_count']} waiting" if each["waiting_count"] and is_last else ""
            session.printing.line(f"held by {_holder(each)}{waiting}")
        if not found:
            session.printing.line("free")
    if name is not None and not found:
        sys.exit(NO)


def break_lock(session: Session, name: str, is_agreed: bool) -> None:
    """Take a lock away from its current holders. A client that acquires the lock in the meantime keeps it.

    The user is asked to confirm each holder, unless `is_agreed` is true.
    """
    found = _find(session, name)
    if not found:
        session.fail(LockTimeout(f"the lock {name!r} is free"))
    is_declined = has_changed = False
    for each in found:
        held = f"the {each['kind']} {name!r} is held by {_holder(each)}"
        if not is_agreed:
            if not sys.stdin.isatty():
                session.fail(LockTimeout(f"{held}; nothing was changed; repeat the command with --yes"))
            question = (
                f"{held[0].upper()}{held[1:]}.\nThe holder's program may keep running for a few seconds. "
                f"Take the {each['kind']} away?"
            )
            if not click.confirm(printable(question), err=True):
                is_declined = True
                continue
        has_changed |= not session.run(partial(_end, fence=Fence(field_bytes(each, "key"), each["fence"])))
    if has_changed:
        outcome = "nothing was done" if len(found) == 1 else "the new holder keeps the lock"
        session.fail(LockTimeout(f"the holder of {name!r} has changed in the meantime, and {outcome}"))
    if is_declined:
        sys.exit(NO)


async def _end(client: Client, fence: Fence) -> bool:
    """Delete a holder's lock key. Return False if that holder no longer has the lock.

    The holder notices the loss within a third of its lease's TTL, unless it is paused or cannot reach the cluster.
    """
    return (await client.txn([fence.holds], [Delete(fence.key)])).succeeded


def show_job(session: Session, job: str) -> None:
    """Print the last completed period of a job, and who runs the job now. Exit with code 1 if there is neither."""
    # Read the lock first. A job that finishes between the two reads then appears in both, and not in neither.
    key = bytes_of(job) + _JOB_SUFFIX
    running = next((each for each in _holders_below(session, key) if field_bytes(each, "name") == key), None)
    checkpoint = session.run(lambda client: client.get(key))
    period = None if checkpoint is None else shown(checkpoint.value)
    if session.printing.is_json:
        session.printing.document({**field("job", bytes_of(job)), "period": period, "running": running})
    else:
        session.printing.line("no period is done" if period is None else f"last completed period: {period}")
        session.printing.line("not running" if running is None else f"running: {_holder(running)}")
    if period is None and running is None:
        if bytes_of(job).endswith(_JOB_SUFFIX):
            session.warn("that may be the name of the job's lock; pass the name of the job, without /once")
        sys.exit(NO)


def _find(session: Session, name: str | None) -> list[dict[str, Any]]:
    """Return the /v1/locks entries for the holders of the lock `name`, or of all readable locks if `name` is None.

    If the named lock is free, name the jobs and locks below it on stderr, because the user may have meant one of these.
    """
    wanted = bytes_of(name or "")
    below = _holders_below(session, wanted)
    if name is None:
        return below
    found = [each for each in below if field_bytes(each, "name") == wanted]
    if not found:
        folder = wanted.removesuffix(b"/") + b"/"
        related = [each for each in below if field_bytes(each, "name").startswith(folder)]
        for each in related[:_NAMED_COUNT]:
            session.warn(_describe_related(each))
        if len(related) > _NAMED_COUNT:
            session.warn("more locks below that name are held; `hraft lock --show` lists them")
    return found


def _describe_related(document: dict[str, Any]) -> str:
    name = field_bytes(document, "name")
    held = f"the {document['kind']} {quote(shown(name))} is held by {_holder(document)}"
    if not name.endswith(_JOB_SUFFIX):
        return held
    job = quote(shown(name.removesuffix(_JOB_SUFFIX)))
    return f"the job {job} is running: {held}; see `hraft once --show {job}`"


def _holders_below(session: Session, prefix: bytes) -> list[dict[str, Any]]:
    """Return the /v1/locks entries with a prefix. For a limited user, the empty prefix stands for the user's own prefixes."""

    async def ask(client: Client) -> list[dict[str, Any]]:
        try:
            return await _list(client, prefix)
        except Forbidden:
            rules = None if prefix else json.loads((await client.ask("GET", "/v1/user")).body)["keys"]
            if rules is None:
                raise
        prefixes = {field_bytes(rule, "prefix") for rule in rules}
        outermost = sorted(each for each in prefixes if not each.startswith(tuple(prefixes - {each})))
        return [document for each in outermost for document in await _list(client, each)]

    locks: list[dict[str, Any]] = session.run(ask)
    return locks


async def _list(client: Client, prefix: bytes) -> list[dict[str, Any]]:
    try:
        answer = await client.ask("GET", "/v1/locks", [("prefix", prefix)])
    except Refused as error:
        if error.code == "not_found":
            raise HraftError(
                "this node cannot list locks; upgrade it to hraft 0.2, or use one with the key-value store"
            ) from error
        raise
    locks: list[dict[str, Any]] = json.loads(answer.body)["locks"]
    return locks


def _holder(document: dict[str, Any]) -> str:
    return str(msgspec.convert(document["holder"], LockHolder))
