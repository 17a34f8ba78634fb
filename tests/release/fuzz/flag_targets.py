"""Targets for feature flags: the files of `hraft import --flags`, and the stored values that the provider loads."""

import json
from typing import Any

import yaml

from hraft.cli.importing.flag_check import FlagCheck
from hraft.cli.importing.key_files.formats import file_in_parts
from hraft.contrib.flag_values import FlagValue
from tests.release.fuzz.target import Target, expect, same

_SWITCH = {"state": "ENABLED", "variants": {"on": True, "off": False}, "defaultVariant": "off"}
_CONDITIONS = (
    {"ends_with": [{"var": "email"}, "@example.org"]},
    {"sem_ver": [{"var": "version"}, ">=", "1.2.0"]},
    {"and": [{"in": [{"var": "targetingKey"}, ["ada", "7"]]}, {"!==": [{"var": ["plan", "free"]}, "no"]}]},
)
_DEFINITIONS = (
    *({**_SWITCH, "targeting": {"if": [condition, "on", None]}} for condition in _CONDITIONS),
    {**_SWITCH, "targeting": {"fractional": [{"var": "targetingKey"}, ["on", 10], ["off", 90]]}},
    {"state": "DISABLED", "variants": {"a": {"size": [1.5]}}, "defaultVariant": "a", "metadata": {"v": 1}, "description": "é"},
)
_SHORT_VALUES = {"switch": "on", "share": "12.5%", "count": "3", "ratio": "1e-3", "colour": "blue"}
_DOCUMENTS = (
    {**_SHORT_VALUES, "boolean": True, "number": 7},
    *({"flags": {"new": definition}} for definition in _DEFINITIONS),
    {
        "$schema": "flags.json",
        "metadata": {"team": "web"},
        "$evaluators": {"staff": _CONDITIONS[0], "guest": {"!": {"$ref": "staff"}}},
        "flags": {"new": {**_SWITCH, "targeting": {"if": [{"$ref": "guest"}, "off", "on"]}}},
    },
)
_HANDWRITTEN_FILES = (
    b"flags.yaml\nold: &switch\n  state: ENABLED\n  variants: {on: true, off: false}\n  defaultVariant: off\n"
    b"new:\n  <<: *switch\n  description: |\n    text\nday: 2020-01-31\ncount: !!int 3\n",
    b'flags.toml\nshare = "10%"\nday = 2020-01-31\n[new]\nstate = "ENABLED"\ndefaultVariant = "a"\nvariants = {a = 1, b = 2.5}\n',
    b'flags.env\nswitch=on\nexport share="10%" # comment\n',
    b'flags.csv\nkey,value\nswitch,on\nshare,"10%"\n',
)


def _ignore(warning: str) -> None:
    pass


def imported_flags(data: bytes) -> dict[bytes, bytes]:
    """Return the flags that an import would store. The first line of `data` is the name of the file. Raises ValueError."""
    name, _, content = data.partition(b"\n")
    return FlagCheck(b"flags/", _ignore).read(content, name.decode("latin-1"), None, _ignore)


def _file(data: bytes) -> None:
    """A file is refused with a reason, or else the provider can load each flag, and an export imports to the same flags."""
    try:
        flags = imported_flags(data)
    except ValueError as error:
        expect(str(error).strip(), "a refusal without a reason")
        return
    for name, value in flags.items():
        same("", FlagValue(name.decode(errors="replace"), value).problem, f"the problem of the imported flag {name!r}")
    # An export has its flags at the top level, where these two names belong to flagd's format. An import warns of them.
    flags = {name: value for name, value in flags.items() if name not in (b"$schema", b"$evaluators")}
    exported = b"".join(file_in_parts(flags, "json", _ignore))
    same(flags, imported_flags(b"export.json\n" + exported), "the flags after an export and an import")


def _value(data: bytes) -> None:
    """`hraft put` can store any bytes as a flag, so the provider's parser must never raise an exception."""
    flag = FlagValue("new", data)
    expect(not (flag.problem and flag.plain_text), "a value is both broken and a plain string")
    expect(all(mistake.reason for mistake in flag.mistakes), "a mistake without a reason")


def _json(document: Any) -> bytes:
    return json.dumps(document).encode()


def _file_samples() -> list[bytes]:
    return [
        *(b"flags.json\n" + _json(document) for document in _DOCUMENTS),
        *(b"flags.yaml\n" + yaml.safe_dump(document).encode() for document in _DOCUMENTS),
        *_HANDWRITTEN_FILES,
    ]


def _value_samples() -> list[bytes]:
    return [*map(_json, _DEFINITIONS), *(value.encode() for value in _SHORT_VALUES.values())]


TARGETS = (
    Target("flag-file", "a file of feature flags, in each format", _file, _file_samples),
    Target("flag-value", "the stored value of a feature flag", _value, _value_samples),
)
