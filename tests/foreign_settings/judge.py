"""Compares what a mirror makes of keys with what the library of the model makes of their document."""

import dataclasses
import json
import re
from collections.abc import Mapping
from functools import reduce
from operator import getitem
from random import Random
from typing import get_origin

import msgspec
import pydantic

from hraft import InvalidSettings
from hraft.cli.importing.key_files.formats import read_keys
from tests.foreign_settings.documents import Place, fields, is_model, leaves, members, with_value
from tests.support.mirrored_store import PREFIX, WITH_MODEL, MirroredStore

UNKNOWN = "zzz_unknown"
#: The last part of the path at which `facts` has the order of a mapping.
ORDER = "<order>"
#: For each whole document, how many values are tried.
WHOLE_SIZES = (3, 6, 12, 25, 50)


def facts(value, path=()):
    """Return the type and the text of each part of a value, by its path. Many classes cannot compare themselves."""
    if isinstance(value, pydantic.BaseModel):
        parts = {**vars(value), **(value.model_extra or {})}
    elif is_model(type(value)):
        parts = {field.attribute: getattr(value, field.attribute, None) for field in fields(type(value))}
    elif isinstance(value, Mapping):
        parts = value
    elif isinstance(value, list | tuple):
        parts = dict(enumerate(value))
    elif isinstance(value, set | frozenset):
        parts = dict(enumerate(sorted(value, key=repr)))
    elif isinstance(value, pydantic.SecretStr | pydantic.SecretBytes | pydantic.Secret):
        parts = {"secret": value.get_secret_value()}
    else:
        return {path: f"{type(value).__name__} {re.sub(' at 0x[0-9a-f]+', '', repr(value))}"}
    found = {path: type(value).__name__}
    if isinstance(value, Mapping):
        found[(*path, ORDER)] = repr(list(value))
    for name, part in parts.items():
        found |= facts(part, (*path, name))
    return found


def differing(one, other):
    return {path for path in one.keys() | other.keys() if one.get(path) != other.get(path)}


def keys_of(document):
    keys = read_keys(json.dumps(document).encode(), "settings.json", None, lambda warning: None)
    return {name.decode(): value for name, value in keys.items()}


def with_default_arguments(model, table, instance=None):
    """Return a document with the arguments of each default instance below which it sets a field, as docs/use/settings.md says."""
    passed = getattr(instance, "model_fields_set", None) if type(instance) is model else None
    for field in fields(model):
        is_argument = instance is not None and (passed is None or field.attribute in passed)
        name = next((path[0] for path in field.paths if path[0] in table), None)
        if name is None and is_argument:
            table = with_value(table, field.paths[0], getattr(instance, field.attribute))
        elif name is not None and isinstance(table[name], dict):
            models = [get_origin(kind) or kind for kind in members(field.annotation) if is_model(kind)]
            default = getattr(instance, field.attribute) if is_argument else _default(model, field.attribute)
            if of_default := [kind for kind in models if isinstance(default, kind)]:
                table = {**table, name: with_default_arguments(of_default[0], table[name], default)}
            elif len(models) == 1:
                table = {**table, name: with_default_arguments(models[0], table[name])}
    return table


def _default(model, attribute):
    if hasattr(model, "__pydantic_fields__"):
        info = model.__pydantic_fields__[attribute]
        return None if info.default_factory_takes_validated_data else info.get_default(call_default_factory=True)
    found = msgspec.structs.fields(model) if issubclass(model, msgspec.Struct) else dataclasses.fields(model)
    field = next(each for each in found if each.name == attribute)
    return field.default_factory() if callable(field.default_factory) else field.default


class Judge:
    """Sets each field of a model in turn, beginning with a document that the model accepts."""

    def __init__(self, model, start):
        self._model, self._start = model, start
        self._by_library(start)  # pydantic resolves the forward references of a class at its first use.
        self._known = {}
        #: The paths of the fields that were set, and the number of documents that set them.
        self.fields, self.documents_count = set(), 0
        #: The documents whose keys give another value than the library does, with and without a word about the key.
        self.announced, self.silent = [], []
        #: The documents that only the library accepts.
        self.refused = []
        #: The place and the value of each document that has set a field.
        self._settings = []

    def set_each_field(self):
        for place, candidates in self._leaves():
            for value in candidates:
                document = place.document(value)
                expected = self._by_library(document)
                if expected is not None and self._is_change(place, document, expected):
                    self.fields.add(place.attributes)
                    self._settings.append((place, value))
                    self._compare(place, value, document, expected)
                    break

    def import_whole_documents(self):
        """Put documents with many of the values of `set_each_field` through `hraft import --model`. Return the outcomes."""
        return [self._import(self._whole_document(Random(size), size)) for size in WHOLE_SIZES]

    def _whole_document(self, random, size):
        document = self._start
        for place, value in random.sample(self._settings, min(size, len(self._settings))):
            larger = _merged(document, place.document(value))
            if self._by_library(larger) is None:
                continue
            document = larger
            if place.entry:  # A second entry, which comes first in byte order.
                larger = with_value(document, (*place.entry[:-1], "another"), reduce(getitem, place.entry, document))
                if self._by_library(larger) is not None:
                    document = larger
        return document

    def _import(self, document):
        text = json.dumps(document)
        with MirroredStore() as store:
            outcome = store.imports(text, "json", *WITH_MODEL, model=self._model)
            if outcome.exit_code:
                assert {} == store.keys()
                store.imports(text, "json")
            result = store.new_value(self._model)
            if isinstance(result, InvalidSettings):
                (self.announced if outcome.exit_code else self.silent).append(f"{text}: {result}")
                return "invalid"
            self._check_running_mirror(store, document)
        paths, _ = self._documented_deviations(facts(result), document, self._by_library(document))
        if outcome.exit_code:
            # The library ignores a name that has lost against another name of its field, and the import reports that key.
            is_unread = any(error.startswith("UnknownKey") for error in outcome.errors)
            (self.announced if paths or is_unread else self.refused).append(f"{text}: {outcome.messages}")
            return "refused"
        case = f"{text}: {sorted(map(str, paths))}: {outcome.messages}"
        about_order = [warning for warning in outcome.warnings if "OrderedDict" in warning]
        about_values = [warning for warning in outcome.warnings if warning not in about_order]
        reordered = {path for path in paths if path[-1:] == (ORDER,)}
        if changed := paths - reordered:
            (self.announced if self._are_named(changed, document, about_values) else self.silent).append(case)
            return "another value"
        if reordered:
            (self.announced if self._are_named(reordered, document, about_order) else self.silent).append(case)
            return "another order"
        return "same"

    def _are_named(self, paths, document, warnings):
        """Return whether warnings name a key of each top-level field that has one of these paths, and is in the document."""
        text = " ".join(warnings)
        attributes = {path[0] for path in paths if path}
        for field in fields(self._model):
            names = [path[0] for path in field.paths if path[0] in document]
            if field.attribute in attributes and names and not any(f"'{PREFIX}{name}" in text for name in names):
                return False
        return f"'{PREFIX}" in text

    def _check_running_mirror(self, store, document):
        """Write the keys again in a random order. The mirror must then have the value that it began with."""
        keys, running = store.keys(), store.mirror(self._model)
        first = facts(running.value)
        for name in Random(0).sample(list(keys), len(keys)):
            store.delete(name)
            store.put(name, keys[name])
        unsteady = differing(self._by_library(document), self._by_library(document))
        if paths := differing(first, facts(running.value)) - unsteady:
            self.silent.append(f"{keys}: a running mirror differs from a new one in {paths}")

    def add_unknown_keys(self):
        """Add a key to the folder of each nested model in turn. Only a model that allows extra names may change."""
        places = {(place.folder, place.attributes[:-1]): place for place, _ in reversed(list(self._leaves()))}
        for place in places.values():
            known = self._by_library(place.surroundings)
            if known is None or any(isinstance(name, int) for name in place.folder):  # A list is one key.
                continue
            place = place._replace(path=(*place.folder, UNKNOWN))
            document = place.document("text")
            if (expected := self._by_library(document)) is None:  # The model forbids extra names.
                self._compare(place, "text", place.surroundings, known)
            else:
                self._compare(place, "text", document, expected)

    def _leaves(self):
        return leaves(self._model, Place((), self._start))

    def _by_library(self, document):
        """Return the facts of the library's instance, or None if the library refuses the document."""
        document = _copied(document)  # Validators change their input.
        try:
            if hasattr(self._model, "__pydantic_fields__"):
                instance = self._model(**document)
            else:
                instance = msgspec.convert(document, self._model)
        except Exception:
            return None
        return facts(instance)

    def _deviations(self, found, document, expected):
        """Return where facts are not as expected, except for defaults that differ in each instance."""
        paths = differing(found, expected)
        return paths and paths - differing(expected, self._by_library(document))

    def _documented_deviations(self, found, document, expected):
        """Like `_deviations`, but keys may keep the other fields of a default instance. Also return the facts that apply."""
        paths = self._deviations(found, document, expected)
        if paths and (documented := self._by_library(completed := with_default_arguments(self._model, document))):
            return self._deviations(found, completed, documented), documented
        return paths, expected

    def _is_change(self, place, document, expected):
        """Return whether a document gives something else than it does without its new value."""
        for other in (self._start, place.surroundings):
            text = json.dumps(other)
            if text not in self._known:
                first = self._by_library(other)
                self._known[text] = first, first and differing(first, self._by_library(other))
            before, unsteady = self._known[text]
            if before and not (self._deviations(before, document, expected) if unsteady else differing(before, expected)):
                return False
        return True

    def _compare(self, place, value, document, expected):
        """Read the keys that have a value at a place. `expected` is what the library makes of `document`."""
        self.documents_count += 1
        keys = keys_of(place.document(value))
        path = "/".join(map(str, place.path))
        changed = [name for name in keys if f"{path}/".startswith(f"{name}/")]
        with MirroredStore() as store:
            for name in Random(path).sample(list(keys), len(keys)):
                store.put(name, keys[name])
            result, log = store.new_value(self._model), store.log
        if isinstance(result, InvalidSettings):
            self.refused.append(f"{path} = {value!r}: {result}")
            return
        found = facts(result)
        paths, expected = self._documented_deviations(found, document, expected)
        if not paths:
            return
        where = min(paths, key=lambda each: (len(each), str(each)))
        case = f"{path} = {value!r}: {where} is {found.get(where)}, and not {expected.get(where)}"
        if words := self._words_about(place.document(value), changed, log):
            self.announced.append(f"{case}: {words}")
        else:
            self.silent.append(case)

    def _words_about(self, document, changed, log):
        """Return the messages about the changed keys. An unknown key is no excuse, because the library reads them."""
        with MirroredStore() as store:
            outcome = store.imports(json.dumps(document), "json", *WITH_MODEL, model=self._model)
            result = store.new_value(self._model)
        for each in () if outcome.exit_code else (document, with_default_arguments(self._model, document)):
            if (expected := self._by_library(each)) and not self._deviations(facts(result), each, expected):
                return ["`import --model` stores other keys, which give the right value"]
        messages = [*log, *outcome.warnings, *(error for error in outcome.errors if not error.startswith("UnknownKey"))]
        return [message for message in messages if any(repr(PREFIX + name) in message for name in changed)]


def _merged(one, other):
    if not (isinstance(one, dict) and isinstance(other, dict)):
        return other
    return one | {name: _merged(one.get(name), value) for name, value in other.items()}


def _copied(document):
    if isinstance(document, dict):
        return {name: _copied(value) for name, value in document.items()}
    return [_copied(item) for item in document] if isinstance(document, list) else document
