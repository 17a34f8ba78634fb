"""Encodes bytes in JSON as one of two fields.

Valid UTF-8 is written as a string in the field `<name>`, which keeps the log readable. Other bytes are written as base64 in the
field `<name>_base64`.

Long values with many control characters are also written as base64, because JSON needs six bytes to escape such a character: 1
MiB of NUL bytes would become a log entry of 6 MiB.
"""

from typing import TypeAlias

from msgspec import UNSET, UnsetType

from hraft import limits

#: The text field. UNSET if the bytes are encoded as base64.
Text: TypeAlias = str | UnsetType
#: The base64 field (msgspec encodes bytes as base64). UNSET if the bytes are encoded as text.
Base64: TypeAlias = bytes | UnsetType

#: Control characters that JSON escapes with six bytes (`\\u0000`). The others have a short form like `\\n`.
_ESCAPED = bytes(byte for byte in range(0x20) if byte not in b"\b\t\n\f\r")


def split(data: bytes) -> tuple[Text, Base64]:
    """Return the values of the text field and the base64 field that represent `data`. One of the two is UNSET.

    Valid UTF-8 that is no longer than the limit for keys always uses the text field.
    """
    if len(data) > limits.KEY_BYTES and _is_shorter_in_base64(data):
        return UNSET, data
    try:
        return data.decode(), UNSET
    except UnicodeDecodeError:
        return UNSET, data


def joined(text: Text, base64: Base64) -> bytes:
    """Return the bytes that a text field and a base64 field represent. Raise ValueError unless exactly one field is set."""
    if base64 is UNSET:
        if text is UNSET:
            raise ValueError("a field is missing, both as text and as base64")
        return text.encode()
    if text is not UNSET:
        raise ValueError("a field is given twice, as text and as base64")
    return base64


def split_optional(data: bytes | None) -> tuple[Text, Base64]:
    """Like `split`, but both fields are UNSET for None."""
    return (UNSET, UNSET) if data is None else split(data)


def optional(text: Text, base64: Base64) -> bytes | None:
    """Like `joined`, but return None if neither field is set."""
    return None if text is UNSET and base64 is UNSET else joined(text, base64)


def _is_shorter_in_base64(data: bytes) -> bool:
    """Return whether JSON's six-byte escapes would lengthen `data` by more than a third, which is the overhead of base64."""
    escaped_count = len(data) - len(data.translate(None, _ESCAPED))
    return escaped_count * 5 > len(data) // 3
