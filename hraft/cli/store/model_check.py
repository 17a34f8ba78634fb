"""`hraft import --model`: imports the class of a program's settings, and reports the keys that do not fit it."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Collection, Mapping
from contextlib import redirect_stdout
from functools import reduce
from importlib import import_module
from traceback import extract_tb
from typing import Any

from hraft.cli.printing import Printing, complain
from hraft.cli.store.key_files.entries import Warn
from hraft.cli.store.key_files.nested import NonString, String
from hraft.client.mirrors.settings import SettingsReader
from hraft.errors import printable


class WrongKeys(ValueError):
    """Keys do not fit the model. Each of them has been reported."""


def load_model(name: str) -> type[Any]:
    """Import a class such as app.settings:Settings, from the current directory first. Raises ValueError."""
    module_name, _, attributes = name.partition(":")
    if not all(module_name.split(".")) or not attributes or "/" in module_name:
        raise ValueError("write it as module:Class, such as app.settings:Settings for the class Settings in app/settings.py")
    sys.path.insert(0, os.getcwd())
    try:
        with redirect_stdout(sys.stderr):  # Scripts read stdout.
            module = import_module(module_name)
    except (Exception, SystemExit) as error:
        raise ValueError(f"{module_name} cannot be imported: {_import_failure(error)}") from error
    try:
        model: object = reduce(getattr, attributes.split("."), module)
    except AttributeError as error:
        raise ValueError(f"the module {module_name} has no {attributes}") from error
    if not isinstance(model, type):
        raise ValueError(f"{attributes} is an instance of {type(model).__name__}; name the class of the settings")
    return model


def _import_failure(error: BaseException) -> str:
    # After its first line, an error of pydantic has the values.
    reason = f"{type(error).__name__}: {error}".splitlines()[0]
    frames = [frame for frame in extract_tb(error.__traceback__) if frame.name == "<module>"]
    if frames:
        return f"{reason} ({frames[-1].filename}, line {frames[-1].lineno})"
    if isinstance(error, ModuleNotFoundError):
        return f"{reason}; run the command in the directory and the Python environment of the program"
    return reason


class ModelCheck:
    """Checks keys with the model that has this name. Raises ValueError if there is no such model."""

    def __init__(self, name: str, prefix: bytes, printing: Printing, warn: Warn) -> None:
        model = load_model(name)
        try:
            self._reader = SettingsReader(model, _text(prefix))
        except Exception as error:  # Annotations are code of the program.
            raise ValueError(str(error)) from error
        self._prefix, self._printing, self._warn = prefix, printing, warn

    def key_for_variable(self, variable: bytes) -> bytes:
        """Return the key for a name in an .env file. A name with a slash is a key already."""
        return variable if b"/" in variable else self._reader.key_for_variable(variable.decode()).encode()

    def check(self, of_file: Mapping[bytes, bytes], kept: Mapping[bytes, bytes] = {}, expiring: Collection[bytes] = ()) -> None:
        """Report all wrong and unknown keys, and raise WrongKeys if there is one. All keys have their prefix.

        `kept` are the keys that only the store has. Those that are `expiring`, such as locks, need not be known to the model.
        """
        values = {_text(key[len(self._prefix) :]): value for key, value in {**kept, **of_file}.items()}
        strings = {name for name, value in values.items() if isinstance(value, String)}
        non_strings = {name for name, value in values.items() if isinstance(value, NonString)}
        with redirect_stdout(sys.stderr):
            findings = self._reader.check({name: bytes(value) for name, value in values.items()}, strings, non_strings)
        for key, doubt in findings.doubts.items():
            self._warn(f"{key!r}: {doubt}")
        temporary, stored = set(map(_text, expiring)), set(map(_text, kept))

        def origin(keys: Collection[str]) -> str:
            if len(keys) != 1 or not stored.issuperset(keys):
                return ""
            way = "--prune" if self._prefix.endswith(b"/") else "`hraft del`"
            solution = "expires" if temporary.issuperset(keys) else f"{way} deletes it"
            return f" (it is only in the store, and {solution})"

        for error in findings.errors:
            self._report("InvalidSettings", f"{error}{origin(error.keys)}", keys=error.keys)
        unknown = {key: nearest for key, nearest in findings.unknown.items() if key not in temporary}
        for key, nearest in unknown.items():
            suggestion = "" if nearest is None else f"; did you mean {nearest!r}?"
            self._report(
                "UnknownKey", f"{key!r}: the model has no such field{origin([key])}{suggestion}", keys=[key], nearest=nearest
            )
        if findings.errors or unknown:
            counts = f"{len(findings.errors)} wrong, {len(unknown)} unknown"
            raise WrongKeys(f"the keys do not fit {self._reader.model.__name__}: {counts}; nothing was written")

    def _report(self, kind: str, detail: str, **fields: object) -> None:
        complain(
            json.dumps({"error": kind, "detail": detail, **fields}) if self._printing.is_json else f"hraft: {printable(detail)}"
        )


def _text(key: bytes) -> str:
    """Return a key as a mirror names it."""
    return key.decode("utf-8", "surrogateescape")
