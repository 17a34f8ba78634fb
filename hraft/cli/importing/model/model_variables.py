"""Converts the lines of an .env file into keys for a settings model, for `hraft import --model`.

For a pydantic `BaseSettings`, each line is passed to the model's own settings sources to find out which field it sets. So the
model's options apply, such as `env_prefix`. Each line that a mirror would interpret differently gets a warning.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from enum import Enum
from typing import Any, NamedTuple

import msgspec

from hraft.cli.store.key_files.entries import Entry, Incomplete, Warn, quoted
from hraft.cli.store.key_files.env import read_env
from hraft.cli.store.key_files.formats import text_of_file
from hraft.cli.store.key_files.nested import NonString
from hraft.client.mirrors.settings import SettingsReader
from hraft.client.mirrors.settings.exits import without_exit
from hraft.client.mirrors.settings.models import MISSING, alternatives, fields_of, is_model, is_settings, pydantic_config
from hraft.client.mirrors.settings.paths import Path, value_at
from hraft.client.mirrors.settings.sources import (
    Role,
    collected,
    library_version,
    loads_in_its_own_way,
    only_sources,
    parsed_variables,
    read_variables,
    sources_of,
)
from hraft.client.mirrors.settings.value_parser import decoded


class _Line(NamedTuple):
    name: str
    text: str
    where: str

    def __str__(self) -> str:
        return f"{self.where}: {quoted(self.name)}"


def settings_in(model: Any, path: Path = (), outer: tuple[Any, ...] = ()) -> Iterator[tuple[Path, Any]]:
    """Yield (field path, class) for `model` if it is a `BaseSettings`, and for the `BaseSettings` classes nested in it.

    Fields that default to None, or that allow several model classes, are skipped. Outer classes come first. `outer` holds the
    enclosing models, which stops the recursion for a model that contains itself.
    """
    if is_settings(model):
        yield path, model
    for field in fields_of(model):
        kinds = [kind for kind in alternatives(field.annotation) if is_model(kind)]
        if len(kinds) == 1 and kinds[0] not in outer and field.default is not None:
            yield from settings_in(kinds[0], (*path, *field.key.split("/")), (*outer, model))


class _Settings:
    """A `BaseSettings` class at `path` in the model, with its pydantic settings sources that would read the .env file."""

    def __init__(self, path: Path, model: Any) -> None:
        self.path, self.model = path, model
        self._names = {name: field.names[0] for field in fields_of(model) for name in field.names}
        #: The paths of the fields that a settings source has returned under an alias other than the field's first name. A field
        #: is recorded only if other sources can merge with its keys or override them, because only then does the name matter.
        self.renamed: set[Path] = set()
        self._sources = sources_of(model)
        self._of_environment = [each for role, each in self._sources if role is Role.ENVIRONMENT]
        # If the model has no .env source, use its environment sources, because Docker Compose and systemd pass an .env file to
        # the application as environment variables.
        self.readers = [each for role, each in self._sources if role is Role.ENV_FILE] or self._of_environment

    def option(self, name: str) -> Any:
        return getattr(self.readers[0], name, None)

    def read(self, variables: Mapping[str, str]) -> dict[str, Any] | None:
        """Return the field values that the model's sources read from these variables, or None if the sources fail on them."""
        for sources in filter(None, (self.readers, self._of_environment)):
            with suppress(Exception):  # A custom source is application code, which can raise anything.
                documents = [self._with_usual_names(read_variables(each, variables)) for each in reversed(sources)]
                return {name: value for document in documents for name, value in document.items()}
        return None

    def takes(self, name: str) -> bool:
        return name in self._names or (not self.path and pydantic_config(self.model).get("extra") == "allow")

    def mistakes_for_field(self, name: str) -> bool:
        """Return whether `name` is an extra (undeclared) value in the file, but would set a declared field as a key.

        Keys reach the model as constructor arguments, which pydantic-settings may match to fields regardless of case.
        """
        if name in self._names or name.lower() not in map(str.lower, self._names):
            return False
        with only_sources([self.model], lambda role, _: role is Role.ARGUMENTS):
            return name not in collected(self.model, {name: ""})

    def competing_sources(self) -> Iterator[tuple[str, dict[str, Any]]]:
        """Yield (name, values) for each settings source whose priority lies between the .env file and the keys.

        Keys reach the model as constructor arguments. So moving a value from the file into a key reverses its precedence relative
        to these sources.
        """
        ranks = [rank for rank, (role, each) in enumerate(self._sources) if each is self.readers[0] or role is Role.ARGUMENTS]
        for _, source in self._sources[ranks[0] + 1 : ranks[-1]]:
            with suppress(Exception):
                name = "the environment" if source in self._of_environment else type(source).__name__
                yield name, self.placed(self._with_usual_names(without_exit(source)))

    def placed(self, document: dict[str, Any]) -> dict[str, Any]:
        """Nest `document` under `self.path`, so that its paths start at the top-level model."""
        for name in reversed(self.path):
            document = {name: document}
        return document

    def _with_usual_names(self, document: Mapping[str, Any]) -> dict[str, Any]:
        for name, value in document.items():
            if self._names.get(name, name) != name and (isinstance(value, dict) or self._sources[0][0] is not Role.ARGUMENTS):
                self.renamed.add((*self.path, self._names[name]))
        usual = {name: value for name, value in document.items() if self._names.get(name) == name}
        return {self._names.get(name, name): value for name, value in document.items()} | usual


class Variables:
    """Converts one .env file into keys for a model, and warns where the keys would behave differently than the file."""

    def __init__(self, reader: SettingsReader[Any], warn: Warn) -> None:
        self._reader, self._warn = reader, warn
        self._all = [each for found in settings_in(reader.model) if (each := _Settings(*found)).readers]
        self._top = next((each for each in self._all if not each.path), None)
        self._entries: list[Entry] = []
        #: Maps each key to the line of the file that sets it.
        self._lines: dict[str, _Line] = {}
        #: The lines that a settings source of the model has read.
        self._taken: set[_Line] = set()
        #: The lines that the model ignores because their value is empty, by the key that each would set.
        self._placeholders: dict[str, _Line] = {}
        #: The lines that are not imported although they match or resemble a field, by the key that each was probably meant to
        #: set.
        self._left_out: dict[str, _Line] = {}
        #: The values that the model's settings sources read from the file, by the path of their key.
        self._expected: dict[Path, object] = {}

    def read(self, data: bytes) -> list[Entry]:
        """Return the keys of the file. Raises ValueError."""
        # pydantic-settings before 2.2 lacks the function that `parsed_variables` calls.
        if self._all and library_version() < (2, 2):
            raise ValueError("this version of pydantic-settings cannot read it for the model; install 2.6 or later")
        encoding = self._top.option("env_file_encoding") if self._top else None
        text = text_of_file(data, encoding)
        lines = [_Line(name.decode(), value.decode(), where) for name, value, where in read_env(text, self._warn)]
        if encoding and data.decode(encoding, "replace").lstrip("\ufeff") != text:
            for line in lines:
                if not line.text.isascii():
                    self._warn(f"{line} is read as Unicode, although the env_file_encoding of the model is {encoding!r}")
        for source in filter(loads_in_its_own_way, (each for settings in self._all for each in settings.readers)):
            for line in lines:
                self._warn(f"{line} is taken as it is written, although {type(source).__name__} may change it while it loads")
        outer: list[dict[str, Any]] = []
        for settings in self._all:
            outer.append(self._read_with(settings, lines, outer))
        for line in lines:
            if line not in self._taken:
                self._read_without_source(line)
        if lines and not self._entries:
            self._warn(Incomplete("the model reads none of its lines"))
        if self._all:
            self._warn_of_environment()
        return self._entries

    def line_of(self, key: str) -> str | None:
        """Return the location of the line that sets `key`, or that sets a JSON value containing it. Return None if no line does.

        `key` is given without the prefix.
        """
        while key and key not in self._lines:
            key = key.rpartition("/")[0]
        return self._lines[key].where if key in self._lines else None

    def check_deletions(self, keys: Collection[str]) -> None:
        """Raise ValueError if one of `keys`, which --prune would delete, was probably meant by a line that is not imported."""
        for key in keys:
            if line := self._left_out.get(key):
                raise ValueError(f"{line} is left out, so --prune would delete {quoted(key)}; correct it, or use `hraft del`")

    def has_placeholder_for(self, key: str) -> bool:
        return key in self._placeholders

    def compare(self, values: Mapping[str, bytes]) -> None:
        """Warn about each setting that a mirror would read differently from `values` than the model reads from the .env file.

        `values` holds the keys after the import, which have passed validation.
        """
        for key, line in self._placeholders.items():
            if values.get(key) == b"":
                self._warn(f"{line} is ignored, but the empty key {quoted(key)} hides the environment; --prune deletes it")
            elif key in values and key not in self._lines:
                self._warn(f"{line} is ignored, and {quoted(key)} keeps the value that it has in the store")
        for path in self._reader.differences(values, self._expected) if self._expected else ():
            key = "/".join(path)
            if path in self._expected:
                self._warn(f"{self._lines[key]} is parsed as a key; pydantic alone would read a different value, or reject it")
            else:
                line = next(self._lines["/".join(each)] for each in self._expected if each[: len(path) - 1] == path[:-1])
                self._warn(f"{line} leaves {quoted(key)} as the default instance has it; pydantic alone would reset it")

    def _read_with(self, settings: _Settings, lines: list[_Line], outer: list[dict[str, Any]]) -> dict[str, Any]:
        """Add keys for the fields that one `BaseSettings` class reads from `lines`, and return the values that the class reads.

        `outer` holds the results for the classes that were handled earlier, such as enclosing ones. Their values take precedence.
        """
        constant = settings.read({}) or {}
        readings = [(line, found) for line in lines if (found := settings.read({line.name: line.text})) is not None]
        whole = settings.placed(settings.read({line.name: line.text for line, _ in readings}) or {})
        places: dict[Path, list[tuple[_Line, object]]] = {}
        for line, document in readings:
            for name, value in document.items():
                if settings.takes(name) and settings.mistakes_for_field(name):
                    self._warn(f"{line} does not set the extra value {quoted(name)}, because that key would fill a field")
                    self._taken.add(line)
                elif settings.takes(name) and constant.get(name, MISSING) != value:
                    inner = _only_path(value)
                    # If the line's value is JSON, drop the part of the path that leads into the JSON, so that it stays in one
                    # key.
                    inner = inner[: max(0, len(inner) - len(_only_path(decoded(line.text.strip()))))]
                    places.setdefault((*settings.path, name, *inner), []).append((line, value_at(value, inner)))
        file, top_file = settings.option("env_file"), self._top and self._top.option("env_file")
        is_its_file = not settings.path or (file and (not top_file or str(top_file) == str(file)))
        for path, found_there in places.items():
            key, expected = "/".join(path), value_at(whole, path)
            winner = next((line for line, value in found_there if value == expected), found_there[-1][0])
            for line, value in found_there:
                if line.name.lower() != winner.name.lower() or any(value_at(each, path) is not MISSING for each in outer):
                    if self._lines.get(key) != line:
                        self._warn(f"{line} does not set {quoted(key)}, because the model prefers another line")
                elif not is_its_file and line in self._taken:
                    self._warn(f"{line} does not set {quoted(key)}, because that model has another env_file, or none")
                else:
                    if not is_its_file:
                        self._warn(f"{line} sets {quoted(key)}, as it would as a variable of the environment")
                    if path[: len(settings.path) + 1] in settings.renamed:
                        self._warn(f"{line} sets {quoted(key)}; pydantic alone merges it with other sources only under that name")
                    self._add(key, _stored(value, line.text), line)
                    self._expected[path] = expected
                self._taken.add(line)
        return whole

    def _read_without_source(self, line: _Line) -> None:
        """Add a key for a line that no pydantic-settings source has read, or skip the line.

        Names such as PAGE_SIZE and DB__HOST map to keys for every kind of model, even one that is not a `BaseSettings`.
        """
        key = line.name if "/" in line.name else self._reader.key_for_variable(line.name)
        model: type = self._reader.model
        is_field = any(key.partition("/")[0] in field.names for field in fields_of(model))
        if any(self._is_placeholder(each, line) for each in self._all if each is self._top or not is_field):
            self._placeholders[key] = line
            return
        if self._top is None:
            self._add(key, line.text.encode(), line)
            return
        start, found = self._top.option("env_prefix"), self._top.read({line.name: line.text})
        is_strict = pydantic_config(self._reader.model).get("extra") == "forbid"
        # Decide whether the line is meant for this model, because other programs may share the file. A line counts as the model's
        # if its name has a slash or the model's `env_prefix`. Every line counts if the model forbids extra values and has read no
        # line of the file.
        is_own = "/" in line.name or line.name.lower().startswith(start.lower()) or (is_strict and not self._taken)
        if is_field and (is_own or found is None) and self._lines.get(key) not in self._taken:
            self._warn(f"{line} sets {quoted(key)}, although pydantic alone would ignore or refuse this line")
            self._add(key, line.text.encode(), line)
        elif found is None:
            raise ValueError(f"{line} has a value that the model cannot read; write a list or an object as JSON")
        elif is_strict and found and not is_field:
            # Add the key although it is unknown, so that `ModelCheck.check` reports all unknown keys together.
            self._add(key, line.text.encode(), line)
        else:
            nearest = self._reader.nearest_field(key) if is_own and not is_field else None
            hint = f"; did you mean the field {nearest!r}?" if nearest else "" if is_own else f"; its env_prefix is {start!r}"
            self._warn(f"{line} is left out, because the model does not read it{hint}")
            if is_field or nearest:
                self._left_out[nearest or key] = line

    @staticmethod
    def _is_placeholder(settings: _Settings, line: _Line) -> bool:
        return not parsed_variables(settings.readers[0], {line.name: line.text})

    def _add(self, key: str, value: bytes, line: _Line) -> None:
        self._lines[key] = line
        self._entries.append((key.encode(), value, line.where))

    def _warn_of_environment(self) -> None:
        """Warn about lines that interact differently with the environment once they are keys.

        By default, the environment takes precedence over an .env file, but not over keys.
        """
        rivals = [rival for settings in self._all for rival in settings.competing_sources()]
        for key, line in self._lines.items():
            path = tuple(key.split("/"))
            if not line.text:
                self._warn(
                    f"{line} is empty, and its key hides the environment of the program; if it is a placeholder, remove it"
                )
            if "${" in line.text:
                self._warn(f"{line} keeps ${{...}} as text; pydantic alone would replace it even in single quotes")
            for name, document in rivals:
                if line.text and value_at(document, path) not in (MISSING, self._expected.get(path)):
                    self._warn(f"{line} has a different value in {name}, and keys have a different precedence than .env lines")


def _only_path(document: object) -> Path:
    """Return the path that leads down through nested dicts for as long as each has exactly one entry."""
    names = []
    while isinstance(document, dict) and len(document) == 1 and isinstance(name := next(iter(document)), str):
        names.append(name)
        document = document[name]
    return tuple(names)


def _stored(value: object, text: str) -> bytes:
    """Return the bytes to store for `value`, which a settings source has parsed from the line's `text`.

    The original text is kept if it represents the same value.
    """
    value = value.value if isinstance(value, Enum) else value
    if value is None:
        return NonString(b"null")
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, int | float | list | tuple | set | dict) and value != decoded(text.strip()) and str(value) != text:
        with suppress(TypeError):
            return msgspec.json.encode(value, order="deterministic" if isinstance(value, set) else None)
    return text.encode()
