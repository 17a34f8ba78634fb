"""Helpers for hand-written JSON: they detect duplicate member names, and convert files in other encodings to UTF-8."""

import json
from collections import Counter
from typing import Any, Final

import msgspec

_objects: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])


def check_names(text: bytes) -> None:
    """Raise ValueError if a JSON object in `text` has a duplicate member name. `text` must be valid JSON.

    JSON decoders silently keep only the last value of a duplicate name. Without this check, a user who pastes two example
    requests together could lose one of their conditions.
    """
    # Fast path: each member needs one colon. If the top-level object has as many distinct names as the text has colons, there are
    # no nested members and no duplicate names.
    if text.startswith(b"{") and text.count(b":") == len(_objects.decode(text)):
        return
    json.loads(text, object_pairs_hook=object_of)


def object_of(members: list[tuple[str, Any]]) -> dict[str, Any]:
    """Return the members of a JSON object as a dictionary. Raise ValueError if a name occurs twice."""
    found = dict(members)
    if len(found) < len(members):
        twice = next(name for name, count in Counter(name for name, _ in members).items() if count > 1)
        raise ValueError(f"{twice[:40]!r} occurs twice in one object")
    return found


def in_utf8(text: bytes) -> bytes:
    """Convert JSON to UTF-8 without a byte order mark. Raise ValueError if the bytes cannot be decoded.

    Some editors add a byte order mark, and PowerShell writes UTF-16.
    """
    return text.decode(json.detect_encoding(text)).encode()
