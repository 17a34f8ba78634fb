"""`SettingsReader`: reads keys as an instance of a model for a mirror, and checks them for `hraft import --model`."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping
from difflib import get_close_matches
from typing import Any, Generic, NamedTuple, TypeVar

from hraft.client.drivers.forks import delaying_forks
from hraft.client.errors import InvalidSettings
from hraft.client.mirrors.settings.documents import Document, Knowledge, Values
from hraft.client.mirrors.settings.models import (
    MISSING,
    check_supported,
    convert,
    fields_of,
    has_fields,
    is_same,
    item_annotation,
    pydantic_config,
)
from hraft.client.mirrors.settings.paths import Path, field_at, replaced, value_at
from hraft.client.mirrors.settings.reasons import IS_MISSING, Mismatch, mismatches, without_values

Model = TypeVar("Model")

#: How similar the name of a key must be to that of a field for a warning of a mirror, and for a suggestion.
_MISTAKE_RATIO, _SUGGESTION_RATIO = 0.8, 0.6
_IS_NULL = "its field does not allow None; write a string, or leave the key out"
_IS_NEEDED = "it is missing, and a validator has changed the value that the default of its model was given; set this key, too"


class Findings(NamedTuple):
    """What is wrong with some keys. Keys have their prefix."""

    #: One for each wrong or missing key, or for the keys that a check of the whole model refuses.
    errors: list[InvalidSettings]
    #: The keys that the model ignores, each with the nearest one that it would read, or None.
    unknown: dict[str, str | None]
    #: The keys whose text cannot tell its type, each with a sentence that says how it is read.
    doubts: dict[str, str]


class SettingsReader(Generic[Model]):
    """Reads the keys with a prefix as `model`. Raises TypeError unless that is a dataclass, a Struct or a pydantic model.

    The arguments of its methods have the names of keys without the prefix.
    """

    def __init__(self, model: type[Model], prefix: str) -> None:
        check_supported(model)
        self.model = model
        self._prefix = prefix
        self._knowledge = Knowledge()
        self._ignored: set[str] = set()
        self._has_warned_of_prefix = False
        #: Sentences for the log about keys that were ignored for the first time. The caller removes them.
        self.warnings: list[str] = []

    def read(self, values: Values, changed: Collection[str]) -> Model | InvalidSettings:
        """Return the instance, or why there is none. `changed` are the names that are suspect if the reason names no field."""
        with delaying_forks():  # The checks of a model may import modules.
            document, instance, wrong = self._convert(values)
        ignored = set(self._unused(document, values))
        self.warnings += filter(None, (self._warning(document, name) for name in sorted(ignored - self._ignored)))
        self._ignored = ignored
        return self._error(wrong[0], values, changed) if wrong else instance

    def check(self, values: Values, strings: Collection[str] = (), non_strings: Collection[str] = ()) -> Findings:
        """Return all that is wrong with these keys. `strings` and `non_strings` say what they were in a file that has types."""
        document, _, wrong = self._convert(values)
        became_text = sorted(document.only_text.intersection(non_strings))
        wrong += [Mismatch((name,), _IS_NULL) for name in became_text if values[name] == b"null"]
        errors: dict[tuple[str, ...], InvalidSettings] = {}
        for mismatch in wrong:
            error = self._error(mismatch, values, values)
            errors.setdefault(error.keys, error)
        unknown = {name: self._nearest(document, name, _SUGGESTION_RATIO) for name in self._unused(document, values)}
        for name, key, names in document.unknown_in_json:
            nearest = _most_similar(name, names, _SUGGESTION_RATIO)
            unknown[f"{key}/{name}"] = nearest and f"{key}/{nearest}"
        doubts = {
            **{name: "it is not a string in the file, but is read as text" for name in became_text if values[name] != b"null"},
            **dict.fromkeys(document.undecided, "the model allows several ways to read it; store its table as JSON in one key"),
            **dict.fromkeys(
                document.not_kept_as_text.intersection(strings), "it is a string in the file, but is not read as one"
            ),
            **dict.fromkeys(document.kept_as_text, "it is read as text, because its field allows text"),
        }
        return Findings(
            list(errors.values()),
            {self._prefix + name: nearest and self._prefix + nearest for name, nearest in sorted(unknown.items())},
            {self._prefix + name: doubt for name, doubt in sorted(doubts.items())},
        )

    def differences(self, values: Values, expected: Mapping[Path, object]) -> list[Path]:
        """Return the places where the model would have another value, or none, if it got `expected` instead of the keys.

        The result includes the fields beside them that the keys leave as a default instance has them.
        """
        document, instance, _ = self._convert(values)
        folders = {path[:length] for path in expected for length in range(len(path))}
        beside = {path: MISSING for key in document.from_defaults if (path := tuple(key.split("/")))[:-1] in folders}
        wanted = {**beside, **expected}

        def is_equal(paths: list[Path]) -> bool:
            content = document.content
            for path in paths:
                content = replaced(content, path, wanted[path])
            try:
                other = convert(self.model, content)
                return all(is_same(field_at(instance, path), field_at(other, path)) for path in paths)
            except Exception:
                return False

        suspects = [path for path, value in wanted.items() if value_at(document.content, path) != value]
        return [] if not suspects or is_equal(suspects) else [path for path in suspects if not is_equal([path])]

    def nearest_field(self, name: str) -> str | None:
        """Return the field of the model of which a name looks like a misspelling."""
        model: Any = self.model
        return _most_similar(name, [field.names[0] for field in fields_of(model)], _MISTAKE_RATIO)

    def key_for_variable(self, variable: str) -> str:
        """Return the name of the key for a variable that no source of the model reads: db/host for DB__HOST."""
        start = str(pydantic_config(self.model).get("env_prefix") or "")
        parts = (variable[len(start) :] if variable.lower().startswith(start.lower()) else variable).split("__")
        names, containers = [], self._knowledge.spelling(self.model).containers
        for part in parts:
            fields = [field for kind in containers if has_fields(kind) for field in fields_of(kind)]
            known = {_plain(field.attribute): (field.names[0], field.annotation) for field in fields}
            known |= {_plain(name): (name, field.annotation) for field in fields for name in field.names}
            other = next((item_annotation(kind) for kind in containers if not has_fields(kind)), Any)
            name, annotation = known.get(_plain(part), (part.lower(), other))
            names.append(name)
            containers = self._knowledge.spelling(annotation).containers
        return "/".join(names)

    def _convert(self, values: Values, respelled: Collection[str] = ()) -> tuple[Document, Any, list[Mismatch]]:
        """Return the document, its instance, and what is wrong."""
        document = Document(self._knowledge, respelled)
        try:
            document.read(self.model, values)
        except Exception as error:  # From a factory of the program, or JSON that is nested too deeply.
            document.used.update(values)
            return document, None, mismatches(self.model, None, error)
        needed = [Mismatch((key,), _IS_NEEDED) for key in document.needed]
        try:
            return document, convert(self.model, document.content), needed
        except Exception as error:  # The checks of a model may raise anything.
            wrong = mismatches(self.model, document.content, error)
        again = document.respellable.intersection(name for each in wrong for name in _suspects(each, values, values))
        if again:
            return self._convert(values, {*respelled, *again})
        return document, None, [*needed, *wrong]

    def _error(self, mismatch: Mismatch, values: Values, changed: Collection[str]) -> InvalidSettings:
        reason = mismatch.reason
        if mismatch.may_show_values:
            reason = without_values(reason, values, set(_suspects(mismatch, values, values)))
        return InvalidSettings(tuple(self._prefix + name for name in _suspects(mismatch, values, changed)), reason)

    # --- ignored keys ----------------------------------------------------------------------------

    @staticmethod
    def _unused(document: Document, values: Values) -> Iterable[str]:
        """Return the keys that the model ignores, except for the empty keys that Consul has for folders."""
        return (name for name in values.keys() - document.used if values[name] or (name and not name.endswith("/")))

    @staticmethod
    def _nearest(document: Document, name: str, ratio: float) -> str | None:
        """Return the key that may be meant by one that is ignored."""
        folder = max((folder for folder in document.fields if name.startswith(folder)), key=len, default=None)
        if folder is None:
            return None
        rest, names = name[len(folder) :], document.fields[folder]
        first, slash, last = re.sub(r"__|\.", "/", rest).partition("/")
        if (nearest := _most_similar(rest, names, ratio)) is not None and nearest != first:
            return folder + nearest
        nearest = _most_similar(first, names, ratio) if slash else None
        meant = None if nearest is None else f"{folder}{nearest}/{last.lower() if rest.isupper() else last}"
        return None if meant == name else meant

    def _warning(self, document: Document, name: str) -> str | None:
        """Return a sentence about an ignored key if it looks like a mistake."""
        if name.startswith("/") and self._prefix and not self._prefix.endswith("/"):
            has_warned, self._has_warned_of_prefix = self._has_warned_of_prefix, True
            return None if has_warned else f"ignores {self._prefix + name!r}; did you mean the prefix {self._prefix + '/'!r}?"
        if (nearest := self._nearest(document, name, _MISTAKE_RATIO)) is not None:
            return f"ignores {self._prefix + name!r}; did you mean {self._prefix + nearest!r}?"
        for folder in document.mappings:
            entry, _, rest = name.removeprefix(folder).partition("/")
            if name.startswith(folder) and (not entry or "/" in rest):
                return f"ignores {self._prefix + name!r}; if the name of an entry has a slash, import the file again"
        return None


def _plain(name: str) -> str:
    return name.lower().replace("-", "").replace("_", "")


def _most_similar(name: str, names: list[str], ratio: float) -> str | None:
    by_plain: Mapping[str, str] = {_plain(each): each for each in names}
    plain = _plain(name.strip())
    # Two letters in the wrong order leave little of a short name.
    swapped = (each for each in by_plain if len(each) > 3 and sorted(each) == sorted(plain))
    return next((by_plain[each] for each in (*get_close_matches(plain, by_plain, 1, ratio), *swapped)), None)


def _suspects(mismatch: Mismatch, values: Values, changed: Collection[str]) -> list[str]:
    """Return the names of the keys that a mismatch is about."""
    path = mismatch.path
    for length in range(len(path), 0, -1):
        if (name := "/".join(path[:length])) in values:
            return [name]
    folder = "".join(f"{part}/" for part in path)
    below = [] if mismatch.reason == IS_MISSING else sorted(name for name in changed if name.startswith(folder))
    return below or ["/".join(path)]
