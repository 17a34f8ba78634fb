"""Converts names from other libraries, which can have any characters and any length, to parts of hraft keys."""

from hashlib import sha256

#: The maximum number of characters in a key part. In UTF-8, they take at most 800 bytes, which leaves room in the key for a
#: prefix.
_CHARACTERS_COUNT = 200
_DIGEST_CHARACTERS_COUNT = 64


def key_part(name: str) -> str:
    """Return a printable string of limited length that is unique to `name`. Ordinary names stay as they are.

    Unprintable characters, `%` and `#` are percent-encoded. A long name is truncated, and ends with `#` and its SHA-256.
    """
    text = "".join(map(_escaped, name[: _CHARACTERS_COUNT + 1]))
    if len(text) <= _CHARACTERS_COUNT:
        return text
    return f"{text[: _CHARACTERS_COUNT - _DIGEST_CHARACTERS_COUNT - 1]}#{sha256(_encoded(name)).hexdigest()}"


def _escaped(character: str) -> str:
    if character.isprintable() and character not in "%#":
        return character
    return "".join(f"%{byte:02X}" for byte in _encoded(character))


def _encoded(text: str) -> bytes:
    # Allow lone surrogates: names can come from HTTP headers, and a header that is not UTF-8 can be decoded with them.
    return text.encode("utf-8", "surrogatepass")
