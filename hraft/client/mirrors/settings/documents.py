"""`Document`: what the keys say, in the form that a file would have after `tomllib` or `json` has read it."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import cache
from typing import Any, Literal, NamedTuple, get_args, get_origin, get_type_hints

from hraft.client.mirrors.settings.models import (
    MISSING,
    Field,
    OwnDocument,
    arguments_of,
    fields_of,
    has_fields,
    is_class,
    is_model,
    is_pydantic,
    is_settings,
    item_annotation,
    needs_own_document,
    pydantic_config,
    tag_of,
)
from hraft.client.mirrors.settings.sources import collected
from hraft.client.mirrors.settings.spellings import Fraction, Spelling, choices_of, decoded

Values = Mapping[str, bytes]


class Knowledge:
    """What a reader has found out about its model, and keeps for the next reading."""

    def __init__(self) -> None:
        # By identity, because `int | str` equals `str | int`, and some annotations cannot be hashed.
        self._spellings: dict[int, tuple[Any, Spelling]] = {}
        self._defaults: dict[int, tuple[Field, object]] = {}
        self._arguments: dict[tuple[int, type], tuple[object, dict[str, object]]] = {}

    def spelling(self, annotation: Any) -> Spelling:
        if id(annotation) not in self._spellings:
            self._spellings[id(annotation)] = annotation, Spelling(annotation)
        return self._spellings[id(annotation)][1]

    def default(self, field: Field) -> object:
        """Return the default of a field, or MISSING if it has none, or one that sets nothing."""
        if id(field) not in self._defaults:
            default, factory = field.default, field.default_factory
            if factory is not None and self.spelling(field.annotation).containers != [factory]:
                with suppress(TypeError):  # A factory of pydantic may need the other fields.
                    default = factory()
            self._defaults[id(field)] = field, default
        return self._defaults[id(field)][1]

    def arguments(self, default: object, model: type) -> dict[str, object]:
        if (id(default), model) not in self._arguments:
            self._arguments[id(default), model] = default, arguments_of(default, model)
        return self._arguments[id(default), model][1]


class _Place(NamedTuple):
    """Where in the model a value is."""

    #: Its key, or the key whose JSON contains it.
    key: str
    is_in_pydantic: bool = False
    #: The default of the field, and what the environment and the other sources of a `BaseSettings` say about it.
    default: Callable[[], object] = lambda: MISSING
    environment: Callable[[], list[Any]] = list


class Document:
    """The document of a model, and what was noticed on the way. Names of keys are without the prefix of the mirror.

    pydantic gets durations and times as text unless their key is in `respelled`, because a validator may want to read them.
    """

    def __init__(self, knowledge: Knowledge, respelled: Collection[str] = ()) -> None:
        self._knowledge = knowledge
        self._respelled = respelled
        #: The results of `_tried`. Trials share them, or each level of nested unions would multiply the work.
        self._choices: dict[tuple[int, str, type, str], tuple[Any, set[str]]] = {}
        self.content: object = None
        self.used: set[str] = set()
        #: The names of the fields in each folder that a model was read from, and the folders of mappings.
        self.fields: dict[str, list[str]] = {}
        self.mappings: set[str] = set()
        #: Names in the JSON of a key that are no field, each with that key and the names of the fields there.
        self.unknown_in_json: list[tuple[str, str, list[str]]] = []
        #: Keys that `respelled` would change.
        self.respellable: set[str] = set()
        #: Keys that were read as text although they look like another allowed type, and the other way round.
        self.kept_as_text: set[str] = set()
        self.not_kept_as_text: set[str] = set()
        #: Keys that were read as text because their field takes nothing else.
        self.only_text: set[str] = set()
        #: Keys whose meaning depends on a choice among models and mappings that the keys do not decide.
        self.undecided: set[str] = set()
        #: Keys that are needed because a default cannot provide their value again.
        self.needed: list[str] = []
        #: Keys that are not set, and whose value is an argument of the default instance of their model.
        self.from_defaults: list[str] = []

    def read(self, model: Any, values: Values) -> Document:
        """Fill the document from the keys of a mirror, and return it."""
        # Consul has an empty key for each folder.
        values = {name: value for name, value in values.items() if value or (name and not name.endswith("/"))}
        container = next(iter(self._knowledge.spelling(model).containers), model)
        self.content = self._below(container, "", values, _Place("", is_pydantic(model)))
        return self

    # --- keys ------------------------------------------------------------------------------------

    def _value(self, spelling: Spelling, place: _Place, own: bytes | None, below: Values) -> object:
        """Return the document of a field: its own key, and for models and mappings the keys below it, which take precedence."""
        containers = spelling.containers or ([dict] if spelling.is_any else [])
        found = MISSING if own is None else spelling.read(own)
        if below and spelling.is_any and isinstance(found, str) and isinstance(table := decoded(found), dict):
            found = table
        if own is not None:
            self._note(spelling, place.key, own, found)
        if not below or not containers or not (found is MISSING or found is None or isinstance(found, dict)):
            return found if found is MISSING else self._adjusted(spelling, place, found, is_in_json=False)
        if own is not None:  # The own key replaces the default.
            place = place._replace(default=lambda: MISSING)
        folder, given = f"{place.key}/", found if isinstance(found, dict) else {}
        container = containers[0] if len(containers) == 1 else self._choose(containers, folder, below, place, given)
        document = self._below(container, folder, below, place, given)
        if len(containers) > 1 and is_pydantic(container) and isinstance(default := place.default(), container):
            # pydantic chooses among the models again, and needs the tag for that.
            for field in fields_of(container):
                if get_origin(field.annotation) is Literal and document.keys().isdisjoint(field.names):
                    document[field.names[0]] = getattr(default, field.attribute)
        return document

    def _note(self, spelling: Spelling, key: str, own: bytes, found: object) -> None:
        self.used.add(key)
        if isinstance(found, str) and spelling.is_only_text:
            self.only_text.add(key)
        if isinstance(found, str) and spelling.may_be_other(found):
            self.kept_as_text.add(key)
        elif spelling.may_be_text(own, found):
            self.not_kept_as_text.add(key)

    def _choose(self, containers: list[Any], folder: str, values: Values, place: _Place, given: Mapping[str, object]) -> Any:
        """Return the model of a union that its tag names, or else the first one that takes the most keys."""

        def tag(name: str, spelling: Spelling) -> object:
            return spelling.read(values[name]) if name in values else given.get(name, MISSING)

        if (tagged := self._tagged(containers, tag)) is not None:
            return tagged
        question = id(containers), folder, type(place.default()), repr(given)
        if question not in self._choices:
            self._choices[question] = self._tried(containers, folder, values, place, given)
        chosen, undecided = self._choices[question]
        self.undecided |= undecided
        return chosen

    def _tried(
        self, containers: list[Any], folder: str, values: Values, place: _Place, given: Mapping[str, object]
    ) -> tuple[Any, set[str]]:
        """Return the container that takes the most keys, and those keys if another one reads them differently."""
        default = place.default()
        trials = []
        for container in sorted(containers, key=lambda kind: kind is not type(default)):
            trial = Document(self._knowledge, self._respelled)
            trial._choices = self._choices
            trial.content = trial._below(container, folder, values, place._replace(default=lambda: MISSING), given)
            trials.append((container, trial))
        chosen, best = max(trials, key=lambda each: len(each[1].used))
        reading = best._reading()
        is_undecided = any(trial.used == best.used and trial._reading() != reading for _, trial in trials)
        # If pydantic cannot read a duration as it is spelled, it takes another model in place of reporting that.
        return chosen, best.used if is_undecided else best.respellable

    def _reading(self) -> object:
        """Return what the keys mean. Equal content is not enough: a Decimal, too, is passed on as text."""
        return repr(self.content), self.only_text, self.kept_as_text

    def _tagged(self, containers: list[Any], read: Callable[[str, Spelling], object]) -> Any:
        """Return the model whose tag or fields with fixed values are those that `read` returns, or None."""
        for model in filter(is_model, containers):
            if (tag := tag_of(model)) is not None:
                wanted = [(tag[0], Spelling(Literal[tag[1]]))]
            else:
                fixed = [field for field in fields_of(model) if choices_of(field.annotation)]
                wanted = [(name, self._knowledge.spelling(field.annotation)) for field in fixed for name in field.names]
            found = [value in spelling.choices for name, spelling in wanted if (value := read(name, spelling)) is not MISSING]
            if found and all(found):
                return model
        return None

    def _below(
        self, container: Any, folder: str, values: Values, place: _Place, given: Mapping[str, object] = {}
    ) -> dict[str, object]:
        """Return the document of a model or a mapping from the keys in its folder. `given` is the JSON of its own key."""
        document = self._adjusted_entries(container, place, given)
        if has_fields(container):
            return self._model(container, folder, values, place, document)
        self._entries(self._knowledge.spelling(item_annotation(container)), folder, values, place, document)
        return document

    def _entries(self, spelling: Spelling, folder: str, values: Values, place: _Place, document: dict[str, object]) -> None:
        """Add the entries of a mapping. A slash leads into an entry if that can be a model or mapping, or else is in its name."""
        self.mappings.add(folder)
        groups: dict[str, dict[str, bytes]] = {}
        for key, value in values.items():
            name, slash, rest = key.partition("/") if spelling.containers else (key, "", "")
            if slash and value == b"null" and _is_null_entry(spelling, name, values):
                name, slash = key, ""
            if name or not slash:
                groups.setdefault(name, {}).update({rest: value} if slash else {})
            if "/" in key and (spelling.is_any or (spelling.containers and len(spelling.kinds) > len(spelling.containers))):
                self.undecided.add(folder + key)
        for name, below in groups.items():
            item = self._value(spelling, _Place(folder + name, place.is_in_pydantic), values.get(name), below)
            if item is not MISSING:
                document[name] = item

    def _model(self, model: Any, folder: str, values: Values, place: _Place, document: dict[str, object]) -> dict[str, object]:
        is_in_pydantic = place.is_in_pydantic or is_pydantic(model)
        names = self.fields[folder] = [name for field in fields_of(model) for name in field.names]
        if (tag := tag_of(model)) is not None and tag[0] not in document:
            document[tag[0]] = Spelling(Literal[tag[1]]).read(values[tag[0]]) if tag[0] in values else tag[1]
            self.used.add(folder + tag[0])
        default = place.default()
        arguments = self._knowledge.arguments(default, model) if is_model(model) and isinstance(default, model) else {}
        fields: Sequence[Field] = fields_of(model)
        of_sources: Callable[[], dict[str, Any]] = dict
        if is_settings(model):
            # Plain values come first, because a source may depend on them, for example to choose its file.
            fields = sorted(fields, key=lambda field: bool(self._knowledge.spelling(field.annotation).containers))
            of_sources = cache(
                lambda: collected(model, {name: each for name, each in document.items() if type(each) is not dict})
            )
        for field in fields:
            spelling, first = self._knowledge.spelling(field.annotation), field.names[0]

            def field_default(field: Field = field) -> object:
                return getattr(default, field.attribute) if field.names[0] in arguments else self._knowledge.default(field)

            def environment(field: Field = field) -> list[Any]:
                sources = (each for each in (*place.environment(), of_sources()) if isinstance(each, Mapping))
                return [source[name] for source in sources for name in field.names if name in source]

            inner = _Place(folder + first, is_in_pydantic, field_default, environment)
            for name in field.names:
                start = f"{name}/"
                may_nest = spelling.containers or spelling.is_any
                below = {key[len(start) :]: value for key, value in values.items() if key.startswith(start)} if may_nest else {}
                item = self._value(spelling, inner._replace(key=folder + name), values.get(name), below)
                if item is not MISSING:
                    document[name] = item
            if any(name in document for name in field.names):
                continue
            if first in arguments and not any(
                name in each for each in place.environment() if isinstance(each, Mapping) for name in field.names
            ):
                if arguments[first] is MISSING:
                    self.needed.append(inner.key)
                else:
                    document[first] = arguments[first]
                    self.from_defaults.append(inner.key)
            elif field.is_required and len(spelling.kinds) == 1 and is_model(spelling.kinds[0]):
                if not all(isinstance(each, Mapping) for each in environment()):  # A source has the whole instance.
                    continue
                document[first] = self._below(spelling.kinds[0], f"{inner.key}/", {}, inner)  # Its fields may have defaults.
        if pydantic_config(model).get("extra") == "allow":
            starts = tuple(f"{name}/" for name in names)
            others = {key: value for key, value in values.items() if key not in names and not key.startswith(starts)}
            self._entries(self._knowledge.spelling(Any), folder, others, place, document)
        return OwnDocument(model, document) if not is_in_pydantic and needs_own_document(model) else document

    # --- within the value of one key -------------------------------------------------------------

    def _adjusted(self, spelling: Spelling, place: _Place, found: object, is_in_json: bool = True) -> object:
        """Return a value, or a part of its JSON, in a form that both libraries read in the same way."""
        if isinstance(found, str):
            if is_in_json and spelling.may_be_other(found, is_in_json):
                self.kept_as_text.add(place.key)
            respelled = spelling.respelled(found)
            if respelled is not found and place.is_in_pydantic and place.key not in self._respelled:
                self.respellable.add(place.key)
                return found
            return respelled
        if isinstance(found, Fraction):
            return spelling.number(found)
        if isinstance(found, list):
            annotations = _item_annotations(spelling.lists[0] if len(spelling.lists) == 1 else list, len(found))
            return [
                self._adjusted(self._knowledge.spelling(each), place, item) for each, item in zip(annotations, found, strict=True)
            ]
        if isinstance(found, dict):
            containers = spelling.containers
            container = (
                containers[0] if len(containers) == 1 else self._tagged(containers, lambda name, _: found.get(name, MISSING))
            )
            document = self._adjusted_entries(container or dict, place, found)
            is_own = container is not None and not place.is_in_pydantic and needs_own_document(container)
            return OwnDocument(container, document) if is_own else document
        return found

    def _adjusted_entries(self, container: Any, place: _Place, given: Mapping[str, object]) -> dict[str, object]:
        if not given:
            return {}
        place = _Place(place.key, place.is_in_pydantic or is_pydantic(container))
        annotations, other = {}, Any
        if has_fields(container):
            annotations = {name: field.annotation for field in fields_of(container) for name in field.names}
            if pydantic_config(container).get("extra") != "allow":
                known = [*annotations, *(tag_of(container) or ())[:1]]
                self.unknown_in_json += [(name, place.key, list(annotations)) for name in given if name not in known]
        else:
            other = item_annotation(container)
        spelling = self._knowledge.spelling
        return {name: self._adjusted(spelling(annotations.get(name, other)), place, item) for name, item in given.items()}


def _item_annotations(kind: Any, items_count: int) -> Sequence[Any]:
    """Return the annotation of each item of a list, a set or a tuple."""
    arguments = tuple(get_type_hints(kind).values()) if is_class(kind, tuple) else get_args(kind)
    if is_class(get_origin(kind) or kind, tuple) and Ellipsis not in arguments:
        return arguments if len(arguments) == items_count else [Any] * items_count
    return [arguments[0] if arguments else Any] * items_count


def _is_null_entry(spelling: Spelling, name: str, values: Values) -> bool:
    """Return whether a null below `name/` is an entry with a slash in its name, because there is no model at `name`."""
    if spelling.read(b"null") is not None or not all(map(has_fields, spelling.containers)):
        return False
    fields = {each for model in spelling.containers for field in fields_of(model) for each in field.names}
    below = {key.split("/")[1] for key in values if key.startswith(f"{name}/")}
    return not name or (name not in values and fields.isdisjoint(below))
