"""`hraft lock --show`, which prints who holds a lock, and `hraft lock --break`, which forcibly releases it."""

from __future__ import annotations

import json
import sys
from functools import partial
from typing import Any

import click
import msgspec

from hraft.cli.printing import field_bytes, shown
from hraft.cli.session import NO, Session, bytes_of
from hraft.client.client import Client
from hraft.client.errors import LockTimeout, Refused
from hraft.client.transactions import Delete, Fence
from hraft.errors import HraftError, printable
from hraft.lock_keys import LockHolder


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


def _find(session: Session, name: str | None) -> list[dict[str, Any]]:
    """Return the /v1/locks entries for the holders of the lock `name`, or of all locks if `name` is None."""
    wanted = None if name is None else bytes_of(name)

    async def ask(client: Client) -> list[dict[str, Any]]:
        try:
            answer = await client.ask("GET", "/v1/locks", [("prefix", wanted or b"")])
        except Refused as error:
            if error.code == "not_found":
                raise HraftError(
                    "this node cannot list locks; upgrade it to hraft 0.2, or use one with the key-value store"
                ) from error
            raise
        locks: list[dict[str, Any]] = json.loads(answer.body)["locks"]
        return locks

    return [each for each in session.run(ask) if wanted in (None, field_bytes(each, "name"))]


def _holder(document: dict[str, Any]) -> str:
    return str(msgspec.convert(document["holder"], LockHolder))
