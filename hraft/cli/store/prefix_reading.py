"""Reads all keys with a prefix as they are at one revision, for export and import."""

from __future__ import annotations

from hraft.cli.session import Session
from hraft.cli.store.key_files.entries import Warn
from hraft.cli.store.progress import progress
from hraft.client.client import Client
from hraft.client.errors import Compacted, Refused
from hraft.client.results import KeyValue, Page
from hraft.errors import HraftError


async def read_prefix(session: Session, client: Client, prefix: bytes, work: str, warn: Warn) -> tuple[list[KeyValue], int]:
    """Return the keys and their revision. `work` is "export" or "import", for messages."""
    found: list[KeyValue] = []
    page = first = await client.get_many(prefix)
    is_mixed = False
    with progress(session.printing, "reading", first.count) as advance:
        while True:
            found += page.pairs
            advance(len(page.pairs))
            if page.next is None:
                break
            try:
                page = await _next_page(client, prefix, page.next, first.revision)
            except Compacted as error:
                other = ", or use `hraft backup`" if work == "export" else ""
                raise HraftError(f"the store has changed too much during the {work}; repeat it{other}") from error
            is_mixed = is_mixed or page.revision != first.revision
    if is_mixed:
        warn(f"the store has changed during the {work}, and nodes of hraft 0.2 cannot return one revision")
    return found, first.revision


async def _next_page(client: Client, prefix: bytes, after: bytes, revision: int) -> Page:
    try:
        return await client.get_many(prefix, after=after, revision=revision)
    except Refused as error:
        if error.code != "bad_request":
            raise
    return await client.get_many(prefix, after=after)  # hraft 0.2 does not have the parameter.
