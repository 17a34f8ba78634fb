"""`SettingsReader`: reads keys as an instance of a model for a mirror, and checks them for `hraft import --model`."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Generic, NamedTuple, TypeVar

from hraft.client.drivers.forks import delaying_forks
from hraft.client.errors import InvalidSettings
from hraft.client.mirrors.settings.conversion import Conversion
from hraft.client.mirrors.settings.coordination_keys import coordination_keys
from hraft.client.mirrors.settings.documents import Knowledge, Values
from hraft.client.mirrors.settings.ignored_keys import (
    IgnoredKeys,
    extra_offers,
    is_reading_unknown,
    most_similar,
    normalized,
    read_offers,
    suggested_key,
    unused_keys,
)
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
from hraft.client.mirrors.settings.paths import Path, field_at, folder_of, replaced, value_at
from hraft.client.mirrors.settings.reasons import IS_MISSING, KeyIndex, Mismatch
from hraft.client.mirrors.settings.sources import ignores_arguments

Model = TypeVar("Model")

#: How similar the name of a variable must be to the name of a field to count as a typing error, from 0 to 1.
_MISTAKE_RATIO = 0.8
USE_INIT_SETTINGS = "let its settings_customise_sources return init_settings, too"
_IS_NULL = "its field does not allow None; write a string, or leave the key out"
_MAY_BE_CHECKPOINT = "reads {} as an entry of its mapping; if a job has written that key, give the job another name"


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
    #: The keys that have no effect because of another key, each with that other key.
    hidden: dict[str, str]
    #: How the keys were read. Its names are without the prefix.
    conversion: Conversion


class SettingsReader(Generic[Model]):
    """Reads the keys with a prefix as `model`. Raises TypeError unless that is a dataclass, a Struct or a pydantic model.

    The arguments of its methods have the names of keys without the prefix. `leases` has the lease of each key that has one. The
    results depend only on the keys, and not on their order.
    """

    def __init__(self, model: type[Model], prefix: str) -> None:
        check_supported(model)
        self.model = model
        self._prefix = prefix
        self._knowledge = Knowledge()
        self._ignored_keys = IgnoredKeys(prefix)
        self._tried_models: set[Any] = set()
        #: Sentences for the log about keys that were ignored for the first time. The caller removes them.
        self.warnings: list[str] = []

    def read(self, values: Values, changed: Collection[str], leases: Mapping[str, int] = {}) -> Model | InvalidSettings:
        """Return the instance, or why there is none. `changed` are the names that are suspect if the reason names no field."""
        with delaying_forks():  # The checks of a model may import modules.
            conversion, settings = self._convert(values, leases)
            self._warn(conversion, settings)
            if not conversion.wrong:
                return conversion.instance  # type: ignore[no-any-return]
            suspects = [name for name in changed if name in settings or name not in values]
            return self._error(conversion, conversion.wrong[0], KeyIndex(settings), suspects)

    def _convert(self, values: Values, leases: Mapping[str, int] = {}) -> tuple[Conversion, Values]:
        """Give the model all keys in byte order, except for those of locks, elections and jobs. Also return the given keys."""
        omitted, checkpoints = coordination_keys(self.model, self._knowledge, self._prefix, values, leases)
        settings = {name: values[name] for name in _in_byte_order(values) if name not in omitted}
        conversion = Conversion(self.model, self._knowledge, settings)
        conversion.document.remarks.update(dict.fromkeys(checkpoints, _MAY_BE_CHECKPOINT))
        return conversion, settings

    def check(
        self, values: Values, strings: Collection[str] = (), non_strings: Collection[str] = (), leases: Mapping[str, int] = {}
    ) -> Findings:
        """Return all that is wrong with these keys. `strings` and `non_strings` say what they were in a file that has types."""
        conversion, settings = self._convert(values, leases)
        document, wrong = conversion.document, list(conversion.wrong)
        read, unread = read_offers(conversion, [*document.offers.values(), *document.offers_in_json], is_thorough=True)
        offered_text = {key for offer in read for key in set(offer.keys).difference(offer.typed_keys())} - unread
        became_text = sorted(document.only_text.union(offered_text).intersection(non_strings))
        wrong += [Mismatch((name,), _IS_NULL) for name in became_text if values[name] == b"null"]
        errors: dict[tuple[str, ...], InvalidSettings] = {}
        index = KeyIndex(settings)
        for mismatch in wrong:
            error = self._error(conversion, mismatch, index)
            errors.setdefault(error.keys, error)
        read += extra_offers(document.offers.values())
        ignored = unused_keys(document, values).difference(document.hidden, *(offer.keys for offer in read)) | unread
        unknown = {name: suggested_key(document, name) for name in ignored}
        read_places = {offer.key for offer in read}
        for offer in document.offers_in_json:
            if offer.key not in read_places:
                nearest = most_similar(offer.name, offer.model)
                unknown[offer.key] = nearest and offer.key.removesuffix(offer.name) + nearest
        if is_reading_unknown(conversion):
            unknown = {}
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
            {self._prefix + folder for folder in document.mappings.keys() - document.models.keys()},
            {self._prefix + name: self._prefix + other for name, other in sorted(document.hidden.items())},
            conversion,
        )

    def differences(self, values: Values, expected: Mapping[Path, object]) -> list[Path]:
        """Return the places where the model would have another value, or none, if it got `expected` instead of the keys.

        The result includes the fields beside them that the keys leave as a default instance has them.
        """
        conversion, _ = self._convert(values)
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
        return most_similar(name, self.model, _MISTAKE_RATIO)

    def key_for_variable(self, variable: str) -> str:
        """Return the name of the key for a variable that no source of the model reads: db/host for DB__HOST."""
        start = str(pydantic_config(self.model).get("env_prefix") or "")
        parts = (variable[len(start) :] if variable.lower().startswith(start.lower()) else variable).split("__")
        names, containers = [], self._knowledge.spelling(self.model).containers
        for part in parts:
            fields = [field for kind in containers if has_fields(kind) for field in fields_of(kind)]
            known = {normalized(field.attribute): (field.key, field.annotation) for field in fields}
            known |= {normalized(name): (name, field.annotation) for field in fields for name in field.names}
            other = next((item_annotation(kind) for kind in containers if not has_fields(kind)), Any)
            name, annotation = known.get(normalized(part), (part.lower(), other))
            names.append(name)
            containers = self._knowledge.spelling(annotation).containers
        return "/".join(names)

    def _error(
        self, conversion: Conversion, mismatch: Mismatch, index: KeyIndex, changed: Collection[str] | None = None
    ) -> InvalidSettings:
        reason, suspects = mismatch.reason, _suspects(mismatch, index, changed)
        if reason == IS_MISSING and suspects[0] in conversion.document.hidden:
            suspects = ["/".join(mismatch.path)]
        if mismatch in conversion.blamed:
            blamed = conversion.blamed[mismatch]
            suspects = [key for key in suspects if key in blamed] or sorted(blamed)
        if mismatch.may_show_values:
            reason = index.without_values(reason, {*suspects, *_suspects(mismatch, index)})
        return InvalidSettings(tuple(self._prefix + name for name in suspects), reason)

    def _warn(self, conversion: Conversion, values: Values) -> None:
        """Add the warnings that are new."""
        for model in set(conversion.document.models.values()) - self._tried_models:
            self._tried_models.add(model)
            if ignores_arguments(model):
                self.warnings.append(f"has no effect on {model.__name__}, which ignores all keys; {USE_INIT_SETTINGS}")
        self.warnings += self._ignored_keys.new_warnings(conversion, values)


def _in_byte_order(names: Collection[str]) -> list[str]:
    if all(map(str.isascii, names)):
        return sorted(names)
    return sorted(names, key=lambda name: name.encode("utf-8", "surrogateescape"))


def _suspects(mismatch: Mismatch, index: KeyIndex, changed: Collection[str] | None = None) -> list[str]:
    """Return the names of the keys that a mismatch is about. Of a folder, these are the `changed` ones, or else all."""
    path = mismatch.path
    for length in range(len(path), 0, -1):
        if (name := "/".join(path[:length])) in index.values:
            return [name]
    folder = folder_of(path)
    names = index.below(folder) if changed is None else changed
    below = [] if mismatch.reason == IS_MISSING else sorted(name for name in names if name.startswith(folder))
    return below or ["/".join(path)]
