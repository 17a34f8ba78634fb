"""`SettingsReader`: reads keys as an instance of a model for a mirror, and checks them for `hraft import --model`."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from difflib import get_close_matches
from functools import lru_cache
from itertools import islice
from typing import Any, Generic, NamedTuple, TypeVar

from hraft.client.drivers.forks import delaying_forks
from hraft.client.errors import InvalidSettings
from hraft.client.mirrors.settings.conversion import Conversion
from hraft.client.mirrors.settings.documents import Document, Knowledge, Values
from hraft.client.mirrors.settings.models import (
    MISSING,
    check_supported,
    convert,
    fields_of,
    has_fields,
    is_same,
    item_annotation,
    may_rename,
    pydantic_config,
)
from hraft.client.mirrors.settings.paths import Path, field_at, folders_of, replaced, value_at
from hraft.client.mirrors.settings.reasons import IS_MISSING, KeyIndex, Mismatch
from hraft.client.mirrors.settings.sources import ignores_arguments

Model = TypeVar("Model")

#: How similar the name of a key must be to that of a field for a warning of a mirror, and for a suggestion.
_MISTAKE_RATIO, _SUGGESTION_RATIO = 0.8, 0.6
USE_INIT_SETTINGS = "let its settings_customise_sources return init_settings, too"
_IS_NULL = "its field does not allow None; write a string, or leave the key out"
#: After one change, the most warnings about keys, and the most names that are compared with those of fields.
WARNINGS_COUNT, _COMPARED_COUNT = 20, 200


class Findings(NamedTuple):
    """What is wrong with some keys. Keys have their prefix."""

    #: One for each wrong or missing key, or for the keys that a check of the whole model refuses.
    errors: list[InvalidSettings]
    #: The keys that the model ignores, each with the nearest one that it would read, or None.
    unknown: dict[str, str | None]
    #: The keys whose text cannot tell its type, each with a sentence that says how it is read.
    doubts: dict[str, str]
    #: The folders, with their slash, that were read as a mapping and not as a model.
    mappings: set[str]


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
        self._remarks: dict[str, str] = {}
        self._tried_models: set[Any] = set()
        self._has_warned_of_prefix = False
        #: Sentences for the log about keys that were ignored for the first time. The caller removes them.
        self.warnings: list[str] = []

    def read(self, values: Values, changed: Collection[str]) -> Model | InvalidSettings:
        """Return the instance, or why there is none. `changed` are the names that are suspect if the reason names no field."""
        with delaying_forks():  # The checks of a model may import modules.
            conversion = Conversion(self.model, self._knowledge, values)
            self._warn(conversion, values)
            wrong = conversion.wrong
            return self._error(conversion, wrong[0], KeyIndex(values), changed) if wrong else conversion.instance

    def check(self, values: Values, strings: Collection[str] = (), non_strings: Collection[str] = ()) -> Findings:
        """Return all that is wrong with these keys. `strings` and `non_strings` say what they were in a file that has types."""
        conversion = Conversion(self.model, self._knowledge, values)
        document, wrong = conversion.document, conversion.wrong
        read = conversion.read_among([*document.offers.values(), *document.offers_in_json], is_thorough=True)
        leaves = [leaf for offer in read for leaf in offer.leaves()]
        unread = {leaf.key for leaf in leaves}.difference(leaf.key for leaf in conversion.read_among(leaves, is_thorough=True))
        offered_text = {key for offer in read for key in set(offer.keys).difference(offer.typed_keys())} - unread
        became_text = sorted(document.only_text.union(offered_text).intersection(non_strings))
        wrong += [Mismatch((name,), _IS_NULL) for name in became_text if values[name] == b"null"]
        errors: dict[tuple[str, ...], InvalidSettings] = {}
        index = KeyIndex(values)
        for mismatch in wrong:
            error = self._error(conversion, mismatch, index)
            errors.setdefault(error.keys, error)
        read += (offer for offer in document.offers.values() if pydantic_config(offer.model).get("extra") == "allow")
        ignored = self._unused(document, values).difference(*(offer.keys for offer in read)) | unread
        unknown = {name: _nearest(document, name, _SUGGESTION_RATIO) for name in ignored}
        read_places = {offer.key for offer in read}
        for offer in document.offers_in_json:
            if offer.key not in read_places:
                nearest = _most_similar(offer.name, offer.model, _SUGGESTION_RATIO)
                unknown[offer.key] = nearest and offer.key.removesuffix(offer.name) + nearest
        # Only an instance shows what a validator has read.
        if conversion.wrong and any(map(may_rename, document.models.values())):
            unknown = {name: nearest for name, nearest in unknown.items() if nearest is not None}
        not_text = document.not_kept_as_text.union(*(offer.typed_keys() for offer in read))
        doubts = {
            **{name: "it is not a string in the file, but is read as text" for name in became_text if values[name] != b"null"},
            **dict.fromkeys(document.undecided, "the model allows several ways to read it; store its table as JSON in one key"),
            **dict.fromkeys(not_text.intersection(strings), "it is a string in the file, but is not read as one"),
            **dict.fromkeys(document.kept_as_text, "it is read as text, because its field allows text"),
        }
        return Findings(
            list(errors.values()),
            {self._prefix + name: nearest and self._prefix + nearest for name, nearest in sorted(unknown.items())},
            {self._prefix + name: doubt for name, doubt in sorted(doubts.items())},
            {self._prefix + folder for folder in document.mappings - document.models.keys()},
        )

    def differences(self, values: Values, expected: Mapping[Path, object]) -> list[Path]:
        """Return the places where the model would have another value, or none, if it got `expected` instead of the keys.

        The result includes the fields beside them that the keys leave as a default instance has them.
        """
        conversion = Conversion(self.model, self._knowledge, values)
        document, instance = conversion.document, conversion.instance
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
        return _most_similar(name, self.model, _MISTAKE_RATIO)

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

    def _error(
        self, conversion: Conversion, mismatch: Mismatch, index: KeyIndex, changed: Collection[str] | None = None
    ) -> InvalidSettings:
        reason, suspects = mismatch.reason, _suspects(mismatch, index, changed)
        if mismatch in conversion.blamed:
            blamed = conversion.blamed[mismatch]
            suspects = [key for key in suspects if key in blamed] or sorted(blamed)
        if mismatch.may_show_values:
            reason = index.without_values(reason, {*suspects, *_suspects(mismatch, index)})
        return InvalidSettings(tuple(self._prefix + name for name in suspects), reason)

    # --- ignored keys ----------------------------------------------------------------------------

    @staticmethod
    def _unused(document: Document, values: Values) -> set[str]:
        """Return the keys that no declared field takes, except for the empty keys that Consul has for folders."""
        return {name for name in values.keys() - document.used if values[name] or (name and not name.endswith("/"))}

    def _warn(self, conversion: Conversion, values: Values) -> None:
        """Add the warnings that are new."""
        document = conversion.document
        for model in set(document.models.values()) - self._tried_models:
            self._tried_models.add(model)
            if ignores_arguments(model):
                self.warnings.append(f"has no effect on {model.__name__}, which ignores all keys; {USE_INIT_SETTINGS}")
        remarks = {name: remark for name, remark in document.remarks.items() if self._remarks.get(name) != remark}
        self.warnings += [remarks[name].format(repr(self._prefix + name)) for name in sorted(remarks)[:WARNINGS_COUNT]]
        self._remarks = document.remarks
        ignored = self._unused(document, values)
        mistakes = dict(islice(self._mistakes(document, sorted(ignored - self._ignored - remarks.keys())), WARNINGS_COUNT))
        self._ignored = ignored
        places = {place for name in mistakes for place in (name, *(folder[:-1] for folder in folders_of(name)))}
        read = conversion.read_among(document.offers[place] for place in sorted(places) if place in document.offers)
        read_keys = {key for offer in read for key in offer.keys}
        self.warnings += [warning for name, warning in mistakes.items() if name not in read_keys]

    def _mistakes(self, document: Document, names: Iterable[str]) -> Iterator[tuple[str, str]]:
        """Return the keys that look like mistakes, each with a sentence."""
        compared: set[tuple[int, str]] = set()
        contested = {f"{member.key}/" for member in document.members if member.has_rival}
        for name in names:
            key, folders = self._prefix + name, folders_of(name)
            if name.startswith("/") and self._prefix and not self._prefix.endswith("/"):
                if not self._has_warned_of_prefix:
                    self._has_warned_of_prefix = True
                    yield name, f"ignores {key!r}; did you mean the prefix {self._prefix + '/'!r}?"
                continue
            folder = next((each for each in folders if each in document.models or each in document.mappings), "")
            model, rest = document.models.get(folder), name[len(folder) :]
            if model is not None and len(compared) < _COMPARED_COUNT:
                compared.add((id(model), rest))
            if (id(model), rest) in compared and (nearest := _meant(rest, model, _MISTAKE_RATIO)) is not None:
                yield name, f"ignores {key!r}; did you mean {self._prefix + folder + nearest!r}?"
            elif model is None or ("/" in rest and _is_entry(document, folder)):
                yield name, f"ignores {key!r}; if the name of an entry has a slash, import the file again"
            elif not contested.isdisjoint(folders):
                yield name, f"ignores {key!r} with the model of the union that it has chosen"


def _is_entry(document: Document, folder: str) -> bool:
    """Return whether a folder is an entry of a mapping, and not a field of a model."""
    outer = folders_of(folder[:-1])[0]
    return outer in document.mappings and outer not in document.models


def _nearest(document: Document, name: str, ratio: float) -> str | None:
    """Return the key that may be meant by one that is ignored."""
    folder = next((folder for folder in folders_of(name) if folder in document.models), None)
    meant = None if folder is None else _meant(name[len(folder) :], document.models[folder], ratio)
    return meant and f"{folder}{meant}"


@lru_cache(_COMPARED_COUNT)
def _meant(name: str, model: Any, ratio: float) -> str | None:
    first, slash, last = re.sub(r"__|\.", "/", name).partition("/")
    if (nearest := _most_similar(name, model, ratio)) is not None and nearest != first:
        return nearest
    nearest = _most_similar(first, model, ratio) if slash else None
    meant = None if nearest is None else f"{nearest}/{last.lower() if name.isupper() else last}"
    return None if meant == name else meant


def _plain(name: str) -> str:
    return name.lower().replace("-", "").replace("_", "")


def _most_similar(name: str, model: Any, ratio: float) -> str | None:
    by_plain: Mapping[str, str] = {_plain(each): each for field in fields_of(model) for each in reversed(field.names)}
    plain = _plain(name.strip())
    # Two letters in the wrong order leave little of a short name.
    swapped = (each for each in by_plain if len(each) > 3 and sorted(each) == sorted(plain))
    return next((by_plain[each] for each in (*get_close_matches(plain, by_plain, 1, ratio), *swapped)), None)


def _suspects(mismatch: Mismatch, index: KeyIndex, changed: Collection[str] | None = None) -> list[str]:
    """Return the names of the keys that a mismatch is about. Of a folder, these are the `changed` ones, or else all."""
    path = mismatch.path
    for length in range(len(path), 0, -1):
        if (name := "/".join(path[:length])) in index.values:
            return [name]
    folder = "".join(f"{part}/" for part in path)
    names = index.below(folder) if changed is None else changed
    below = [] if mismatch.reason == IS_MISSING else sorted(name for name in names if name.startswith(folder))
    return below or ["/".join(path)]
