"""What the readers and writers of all formats have in common."""

from typing import TypeAlias

from hraft.cli.printing import quoted

#: A key, its value, and its location in the file, such as "line 3". The location is "" if the key itself shows where it is.
Entry: TypeAlias = tuple[bytes, bytes, str]
REPORTED_PROBLEMS_COUNT = 20


class ConsulValue(bytes):
    """A value from the output of `consul kv export`."""


class EtcdValue(bytes):
    """A value from the output of `etcdctl get -w json`."""


class Omitted(EtcdValue):
    """An empty value that may not really be empty, because the file may have been exported without values (`--keys-only`)."""


class BooleanWord(str):
    """An unquoted word of YAML, such as `on` or `no`. It is a string for hraft, but a boolean for some other programs."""

    line: int


class Incomplete(str):
    """A warning that the import may lack keys of the file's source. With `--prune`, such a warning is an error."""


def text_of(key: str, value: bytes) -> str:
    """Decode a value for a text file, such as .env or CSV.

    Raises ValueError if the value is not UTF-8, or contains NUL or a carriage return. Editors may change the line endings of such
    files, so a carriage return could be lost.
    """
    text = value.decode("utf-8", "replace")
    if text.encode() != value or "\r" in text or "\0" in text:
        raise ValueError(f"the value of {quoted(key)} is not text, or has Windows line endings; use --format json")
    return text
