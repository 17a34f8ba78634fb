"""Defines settings models of each kind, and reads keys with them as a mirror of the prefix `web/` does."""

import dataclasses

import msgspec
import pydantic

from hraft.client.mirrors.settings import SettingsReader

LEASE = 0xABC


def a_dataclass(**fields):
    """Each field is an annotation, or an annotation and a default."""
    return dataclasses.make_dataclass("Model", _listed(fields))


def a_struct(**fields):
    return msgspec.defstruct("Model", _listed(fields), forbid_unknown_fields=True)


def a_pydantic_model(**fields):
    listed = {name: field if isinstance(field, tuple) else (field, ...) for name, field in fields.items()}
    return pydantic.create_model("Model", __config__={"extra": "forbid"}, **listed)


def a_pydantic_dataclass(**fields):
    return pydantic.dataclasses.dataclass(a_dataclass(**fields))


def _listed(fields):
    return [(name, *field) if isinstance(field, tuple) else (name, field) for name, field in fields.items()]


def encoded(values):
    return {name: value.encode() if isinstance(value, str) else value for name, value in values.items()}


def read_with_warnings(model, values, changed=None, leased=()):
    """Return the instance or the error, and the warnings."""
    reader = SettingsReader(model, "web/")
    result = reader.read(encoded(values), list(values) if changed is None else changed, dict.fromkeys(leased, LEASE))
    return result, reader.warnings


def read(model, values, changed=None):
    """Return the instance or the error."""
    return read_with_warnings(model, values, changed)[0]


def all_errors(model, values):
    """Return the errors that `hraft import --model` reports."""
    reader = SettingsReader(model, "web/")
    return reader.errors(reader.convert(encoded(values)))


def unread_keys(model, values):
    """Return the keys, without the prefix, that `hraft import --model` reports as unknown."""
    conversion = SettingsReader(model, "web/").convert(encoded(values))
    return sorted(conversion.unread(conversion.document.unknown))
