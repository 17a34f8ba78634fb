"""Finds every place where a document does not fit its model, and says why, without showing a value."""

from __future__ import annotations

import re
import sys
from bisect import bisect_left
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from typing import Any, NamedTuple, get_args

import msgspec

from hraft.client.mirrors.settings.models import (
    MISSING,
    alternatives,
    convert,
    fields_of,
    has_fields,
    is_container,
    is_pydantic,
    item_annotation,
    tag_of,
)
from hraft.durations import DURATION_EXAMPLES

IS_MISSING = "it is missing, and has no default"
_DURATION = f"expected a duration, such as {DURATION_EXAMPLES}"
#: What msgspec says about a type, in the words of a person who types values.
_EXPECTED = {
    "bool": "expected on or off (or true, false, yes, no, 1, 0)",
    "int": "expected a whole number",
    "float": "expected a number",
    "array": 'expected a list in JSON, such as ["a", "b"]',
    "object": 'expected an object in JSON, such as {"a": 1}',
    "duration": _DURATION,
}
#: The errors of pydantic itself whose message can contain the value.
_WITH_VALUE = ("value_error", "assertion_error", "union_tag_invalid", "get_attribute_error", "iteration_error", "mapping_type")
_EXTRA = ("extra_forbidden", "unexpected_keyword_argument")
#: Shorter values of other keys are no secrets, and a message may contain them by chance.
_SECRET_CHARACTERS_COUNT = 4


class Mismatch(NamedTuple):
    """`path` leads to the wrong part of the document. `may_show_values`: the reason is from the program, or quotes a value."""

    path: tuple[str, ...]
    reason: str
    may_show_values: bool = False
    #: The library says that the model has no such name.
    is_extra: bool = False


def attempt(model: Any, document: object, path: tuple[str, ...] = ()) -> tuple[Any, list[Mismatch]]:
    """Return the instance for a document, or None with all that is wrong. `path` leads to the document."""
    try:
        return convert(model, document), []
    except Exception as error:  # The checks of a model may raise anything.
        return None, mismatches(model, document, error, path)


def mismatches(annotation: Any, document: object, error: Exception, path: tuple[str, ...] = ()) -> list[Mismatch]:
    """Return all that is wrong with a document whose conversion has raised this error. msgspec stops at the first place."""
    found = []
    for name, inner_annotation, item in _parts(annotation, document):
        if item is MISSING:
            found.append(Mismatch((*path, name), IS_MISSING))
            continue
        try:
            convert(inner_annotation, item)
        except Exception as inner_error:
            found += mismatches(inner_annotation, item, inner_error, (*path, name))
    if found:
        return found
    cause = error.__cause__ if isinstance(error, msgspec.ValidationError) else error
    if type(cause).__module__.startswith("pydantic") and hasattr(cause, "errors"):
        return [_of_pydantic(each, document, path) for each in cause.errors(include_url=False)]  # type: ignore[union-attr]
    return [_of_msgspec(error, path) if isinstance(error, msgspec.ValidationError) else _of_program(error, path)]


def _parts(annotation: Any, document: object) -> Iterator[tuple[str, Any, object]]:
    """Return the fields or entries that msgspec converts, each with its name and its annotation."""
    containers = [kind for kind in alternatives(annotation) if is_container(kind)]
    if not isinstance(document, dict) or is_pydantic(annotation) or any(map(is_pydantic, containers)):
        return
    for container in containers:
        if not has_fields(container):
            yield from ((name, item_annotation(container), item) for name, item in document.items())
        elif (tag := tag_of(container)) is None or document.get(tag[0]) == tag[1]:
            given = (field for field in fields_of(container) if field.is_required or field.names[0] in document)
            yield from ((field.names[0], field.annotation, document.get(field.names[0], MISSING)) for field in given)


def _of_pydantic(error: Mapping[str, Any], document: object, path: tuple[str, ...]) -> Mismatch:
    is_missing = error["type"] == "missing"
    for number, part in enumerate(error["loc"], 1):
        if number == 1 and isinstance(document, dict) and part not in document:  # A `BaseSettings` takes a name in any case.
            part = next((name for name in document if not is_missing and name.lower() == str(part).lower()), part)
        # The other parts are the tags and the alternatives of unions.
        if isinstance(document, dict) and (part in document or (is_missing and number == len(error["loc"]))):
            path, document = (*path, str(part)), document.get(part)
        elif number == 1 and isinstance(document, dict) and not path:  # From the environment.
            path, document = (str(part),), None
    if is_missing or error["type"] == "time_delta_parsing":
        return Mismatch(path, IS_MISSING if is_missing else _DURATION)
    if error["type"] in _EXTRA:
        return Mismatch(path, error["msg"], is_extra=True)
    own_types = get_args(sys.modules["pydantic_core"].core_schema.ErrorType)
    return Mismatch(path, error["msg"], error["type"] in _WITH_VALUE or error["type"] not in own_types)


def _of_msgspec(error: msgspec.ValidationError, path: tuple[str, ...]) -> Mismatch:
    reason, _, place = str(error).partition(" - at `")
    if error.__cause__ is not None:
        return Mismatch(path, reason, True)
    if place.startswith("$."):  # The tag of a union.
        path = (*path, re.split(r"[.\[`]", place[2:])[0])
    within = "in the list: " if re.match(r"\$\[\d", place) else ""
    if missing := re.fullmatch(r"Object missing required field `(.*)`", reason):
        return Mismatch(path, f"{within}{missing[1]} is missing") if within else Mismatch((*path, missing[1]), IS_MISSING)
    if expected := re.fullmatch(r"Expected `(\w+)( \| null)?`, got `\w+`", reason):
        return Mismatch(path, within + _EXPECTED.get(expected[1], reason))
    if reason.startswith("Invalid enum value"):
        return Mismatch(path, f"{within}expected one of the values that the model lists")
    if reason.startswith("Invalid ISO8601 duration"):
        return Mismatch(path, within + _DURATION)
    return Mismatch(path, within + reason, not reason.startswith("Expected `"))


def _of_program(error: Exception, path: tuple[str, ...]) -> Mismatch:
    return Mismatch(path, f"{type(error).__name__}: {error}", True)


class KeyIndex:
    """The keys of one reading, arranged so that the work for an error does not grow with their number."""

    def __init__(self, values: Mapping[str, bytes]) -> None:
        self.values = values

    @cached_property
    def _names(self) -> list[str]:
        return sorted(self.values)

    @cached_property
    def _secrets(self) -> dict[int, dict[str, str]]:
        """Return the texts that may be secrets, by their length and their form in lower case."""
        secrets: dict[int, dict[str, str]] = {}
        for value in self.values.values():
            for text in _texts(value):
                if len(text) >= _SECRET_CHARACTERS_COUNT:
                    secrets.setdefault(len(text.lower()), {})[text.lower()] = text
        return secrets

    def below(self, folder: str) -> list[str]:
        """Return the names in a folder, which is empty or ends with a slash."""
        end = bisect_left(self._names, f"{folder[:-1]}0") if folder else None  # 0 follows the slash.
        return self._names[bisect_left(self._names, folder) : end]

    def without_values(self, reason: str, suspects: Collection[str]) -> str:
        """Remove what may be a secret from a message: the values of the keys, and all quotations.

        A quotation can be a secret that no key has in this form, such as one from the environment.
        """
        lower = reason.lower()
        texts = {text for name in suspects for text in _texts(self.values.get(name, b"")) if text and text.lower() in lower}
        for length, secrets in self._secrets.items():
            starts = range(len(lower) - length + 1)
            parts = secrets if len(secrets) < len(starts) else (lower[start : start + length] for start in starts)
            texts.update(secrets[part] for part in parts if part in secrets and part in lower)
        for text in sorted(texts, key=len, reverse=True):
            # The 19 in 0.19 is a part of another number.
            reason = re.sub(rf"(?<!\w)(?<!\d\.){re.escape(text)}(?!\w|\.\d)", "...", reason, flags=re.IGNORECASE)
        return " ".join(re.sub(r"""(?<!\w)b?(['"]).*?\1(?!\w)""", "...", reason, flags=re.DOTALL).split())


def _texts(value: bytes) -> Iterator[str]:
    """Return a value, and the texts and numbers in it if it is JSON."""
    yield value.decode("utf-8", "replace").strip()
    with suppress(msgspec.MsgspecError, ValueError, RecursionError):
        parts = [msgspec.json.decode(value)]
        for part in parts:
            if isinstance(part, dict | list):
                parts += part.values() if isinstance(part, dict) else part
            else:
                yield str(part).strip()
