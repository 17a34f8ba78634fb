"""Loads an application's settings class for `hraft import --model`."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from functools import reduce
from importlib import import_module
from traceback import extract_tb, walk_tb
from types import ModuleType
from typing import Any

from hraft.cli.printing import Warn
from hraft.client.errors import InvalidSettings


@contextmanager
def running_program() -> Iterator[None]:
    """Isolate the application's code, such as its validators, while it runs in the `with` block.

    The command line arguments of `hraft` are hidden from that code. Its output goes to stderr, because scripts parse stdout.
    """
    arguments, sys.argv = sys.argv, sys.argv[:1]
    try:
        with redirect_stdout(sys.stderr):
            yield
    finally:
        sys.argv = arguments


def load_model(name: str, warn: Warn) -> type[Any]:
    """Import the class that `name` refers to, such as `app.settings:Settings`. Raises ValueError.

    The current directory is searched first.
    """
    module_name, _, attributes = name.partition(":")
    if not all(module_name.split(".")) or not attributes or "/" in module_name:
        raise ValueError("write it as module:Class, such as app.settings:Settings for the class Settings in app/settings.py")
    sys.path.insert(0, os.getcwd())
    try:
        with running_program():
            module = import_module(module_name)
    except (Exception, SystemExit) as error:
        if (unfinished := _unfinished_module(error, module_name, attributes.partition(".")[0])) is None:
            raise ValueError(f"{module_name} cannot be imported: {_import_failure(error)}") from error
        module = unfinished
        warn(f"importing {module_name} failed, but it had defined {attributes}, which is used anyway: {_import_failure(error)}")
    try:
        model: object = reduce(getattr, attributes.split("."), module)
    except AttributeError as error:
        raise ValueError(f"the module {module_name} has no {attributes}") from error
    if not isinstance(model, type):
        raise ValueError(f"{attributes} is an instance of {type(model).__name__}; name the class of the settings")
    return model


def _unfinished_module(error: BaseException, module_name: str, class_name: str) -> ModuleType | None:
    """Recover the partly initialized module from a failed import, or return None.

    An application may load its settings from hraft at import time, so a wrong key can make its import fail. The model is still
    needed to correct that key. The module is returned only if the traceback shows that the application uses hraft, and
    `class_name` was defined before the error.
    """
    namespaces = [frame.f_globals for frame, _ in walk_tb(error.__traceback__) if frame.f_code.co_name == "<module>"]
    has_client = any(str(type(each).__module__).startswith("hraft.client.") for names in namespaces for each in names.values())
    if not has_client and not any(isinstance(each, InvalidSettings) for each in (error, error.__context__)):
        return None
    # Python removes modules from `sys.modules` when their import fails. Put them back, because the model's annotations are
    # resolved through `sys.modules`.
    for names in namespaces:
        if (name := names.get("__name__")) and name not in sys.modules:
            sys.modules[name] = ModuleType(name)
            vars(sys.modules[name]).update(names)
    module = sys.modules.get(module_name)
    return module if module is not None and class_name in vars(module) else None


def _import_failure(error: BaseException) -> str:
    # Keep only the first line of the message. The further lines of a pydantic error contain values, which may be secrets.
    reason = f"{type(error).__name__}: {error}".splitlines()[0]
    frames = [frame for frame in extract_tb(error.__traceback__) if frame.name == "<module>"]
    if frames:
        return f"{reason} ({frames[-1].filename}, line {frames[-1].lineno})"
    if isinstance(error, ModuleNotFoundError):
        return f"{reason}; run the command in the directory and the Python environment of the program"
    return reason
