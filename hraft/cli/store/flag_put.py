"""Warns if the new value of a switch or a percentage is probably mistyped.

In a folder named `flags/`, `hraft put` warns if you replace a percentage with a number other than 0, or a switch or percentage
with other text. It still writes the value, and prints the command that undoes it.
"""

import json
from contextlib import suppress

from hraft.cli.printing import print_error, quoted
from hraft.cli.session import Session
from hraft.cli.store.history.reading import Selection
from hraft.client.client import Client
from hraft.client.results import KeyValue, PutResult
from hraft.contrib.flag_spellings import SWITCHES, number_of, weight_of
from hraft.errors import HraftError


async def warn_of_mistyped_flag(session: Session, client: Client, put: PutResult, value: bytes) -> None:
    """Compare a flag that was just written with its previous value."""
    # A put that returns the previous value has further size limits. A separate read cannot make the put fail.
    with suppress(HraftError):
        previous = await client.get(put.key, revision=put.revision - 1)
        if previous is not None and (warning := warning_for_change(previous, value)):
            session.warn(warning)
            if not (session.printing.is_json or previous.lease or put.lease):  # `hraft undo` refuses keys that expire.
                print_error("hraft: to undo this change:")
                print_error(f"  {Selection(put.key, is_prefix=False).undo_command(session, [put.revision])}")


def warning_for_change(stored: KeyValue, value: bytes) -> str | None:
    """Return a warning if `value` turns a percentage into `1`, or a switch or percentage into a plain string or number."""
    old, new = (each.decode("utf-8-sig", "replace").strip() for each in (stored.value, value))
    change = f"the flag {quoted(stored.key)} was {quoted(old)}, and {quoted(new)}"
    if weight_of(old) is not None and new == "1":
        return f"{change} turns it on for all users; write 1% for one percent, and on or 100% for all users"
    if not _is_boolean(old) or _is_boolean(new) or None not in (number_of(old), number_of(new)):
        return None
    with suppress(ValueError, RecursionError):
        definition = json.loads(new)
        if isinstance(definition, dict) and "variants" in definition:
            return None
    return (
        f"{change} makes its boolean checks return their defaults; "
        "for such checks, write on, off, a percentage such as 10%, or a definition with variants"
    )


def _is_boolean(text: str) -> bool:
    return text.lower() in SWITCHES or weight_of(text) is not None
