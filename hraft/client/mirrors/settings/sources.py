"""Finds the sources of a pydantic `BaseSettings` (environment, .env file and so on), and the values that they provide.

The functions run the code of pydantic-settings, and do not reimplement any of its rules.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from enum import Enum, auto
from functools import partial
from threading import get_ident
from types import SimpleNamespace
from typing import Any

from hraft.client.mirrors.settings.exits import without_exit
from hraft.client.mirrors.settings.models import fields_of, is_settings

#: A marker that no application uses. It is passed in as a name and as a value, to see which source returns it.
_PROBE = "hraft_probe_of_sources"


class _Collected(Exception):
    """Raised to abort a model's constructor just before validation. Its argument has the values collected from the sources."""


class Role(Enum):
    """Where a settings source gets its values.

    The class of a source does not show this. For example, the source for JSON files is a subclass of `InitSettingsSource`.
    """

    ARGUMENTS = auto()
    ENVIRONMENT = auto()
    ENV_FILE = auto()
    #: A directory or a service with secrets, or the command line.
    DEPLOYMENT = auto()
    #: Other files, and the application's custom sources that have none of the roles above.
    OTHER = auto()


_GIVEN_ROLES = {
    "init_settings": Role.ARGUMENTS,
    "env_settings": Role.ENVIRONMENT,
    "dotenv_settings": Role.ENV_FILE,
    "file_secret_settings": Role.DEPLOYMENT,
}


def library_version() -> tuple[int, ...]:
    """Return the major and minor version of pydantic-settings, which the program must have imported."""
    return tuple(map(int, re.findall(r"\d+", sys.modules["pydantic_settings"].__version__)[:2]))


def collected(model: Any, arguments: Mapping[str, object]) -> dict[str, Any]:
    """Return the values that `model(**arguments)` collects from all its sources, before validation.

    The result is empty if `model` is not a `BaseSettings`, or if a source fails.
    """
    return _try_collecting(model, arguments) or {}


def _try_collecting(model: Any, arguments: Mapping[str, object]) -> dict[str, Any] | None:
    """Run the constructor up to validation, and return the collected values; None if it does not reach validation."""

    def validate(data: Mapping[str, Any], **_: object) -> None:
        raise _Collected(dict(data))

    if is_settings(model):
        instance = object.__new__(model)
        # Replace the validator on this instance only, because other threads use the class.
        vars(instance)["__pydantic_validator__"] = SimpleNamespace(validate_python=validate)
        # Try twice, because a remote source may fail once. A persistent error can be ignored here: it occurs again, and is
        # reported, when the real instance is created.
        for _ in range(2):
            try:
                without_exit(lambda: instance.__init__(**arguments))
            except _Collected as end:
                return dict(end.args[0])
            except Exception:
                continue
            break
    return None


def ignores_arguments(model: Any) -> bool:
    """Return whether a `BaseSettings` drops what is passed to its constructor. False for other models, and if that is unknown."""
    if not is_settings(model):
        return False
    # Pass the value `_PROBE` to the constructor, and see whether it reaches the collected settings. First use a name that is not
    # a field, so that no other settings source, such as the environment, can override the value. Then use the field names, in
    # case the application filters out all other arguments.
    for names in ([_PROBE], [name for field in fields_of(model) for name in field.names]):
        document = _try_collecting(model, dict.fromkeys(names, _PROBE))
        if document is None or _PROBE in repr(document):
            return False
    return True


@contextmanager
def only_sources(models: Iterable[Any], is_kept: Callable[[Role, Any], bool]) -> Iterator[None]:
    """Restrict the models to the sources for which `is_kept(role, source)` is true, in this thread and `with` block.

    This temporarily patches the model classes and `os.environ`, so mirrors, which run inside applications, must not use it.
    """
    thread = get_ident()

    def filtered(original: Callable[..., tuple[Any, ...]]) -> Any:
        def customise(model: Any, *arguments: Any, **given: Any) -> tuple[Any, ...]:
            # Do not filter in other threads, or if there are positional arguments. pydantic-settings passes the sources by
            # keyword, so a positional call comes from a subclass of the model.
            if get_ident() != thread or arguments:
                return original(model, *arguments, **given)
            return tuple(source for role, source in _with_roles(model, partial(original, model), given) if is_kept(role, source))

        return staticmethod(customise)

    name = "settings_customise_sources"
    with ExitStack() as cleanups:
        for model, original in {model: getattr(model, name) for model in models}.items():
            if name in vars(model):
                cleanups.callback(setattr, model, name, vars(model)[name])
            else:
                cleanups.callback(delattr, model, name)
            setattr(model, name, filtered(original))
        yield


def _with_roles(model: Any, customise: Callable[..., tuple[Any, ...]], given: Mapping[str, Any]) -> list[tuple[Role, Any]]:
    """Return `(role, source)` for each source of a model.

    `customise` is the model's `settings_customise_sources`, and `given` has the four standard sources that are passed to it.
    """
    sources = customise(**given)
    known = {id(given[name]): role for name, role in _GIVEN_ROLES.items()}
    twins = sources
    if any(id(source) not in known for source in sources):
        # To classify the custom sources, call `customise` a second time, with the marker `_PROBE` in a new `init_settings` and in
        # the environment. `_tried_role` then checks which of the resulting sources (`twins`) have picked up the marker.
        variable = (model.model_config.get("env_prefix") or "") + _PROBE
        arguments = {**dict.fromkeys(model.model_fields, _PROBE), **given["init_settings"].init_kwargs, _PROBE: _PROBE}
        os.environ[variable] = _PROBE
        try:
            with suppress(Exception):
                twins = customise(**{**given, "init_settings": type(given["init_settings"])(model, arguments)})
        finally:
            os.environ.pop(variable, None)
    twins = twins if len(twins) == len(sources) else sources
    return [(known.get(id(source)) or _tried_role(twin), source) for source, twin in zip(sources, twins, strict=True)]


def _tried_role(source: Any) -> Role:
    """Classify a source that was created while `_PROBE` was in the constructor arguments and in the environment."""
    if hasattr(source, "env_vars"):
        if hasattr(source, "env_file"):
            return Role.ENV_FILE
        with suppress(Exception):  # Read only the names: a remote source would send a request for each value.
            if loads_in_its_own_way(source) or any(_PROBE in name.lower() for name in source.env_vars):
                return Role.ENVIRONMENT
        return Role.DEPLOYMENT
    if hasattr(source, "secrets_dir"):
        return Role.DEPLOYMENT
    with suppress(Exception):
        if _PROBE in repr(without_exit(source)):
            return Role.ARGUMENTS
    return Role.OTHER


def sources_of(model: Any) -> list[tuple[Role, Any]]:
    """Return the sources as the constructor of the model sets them up. The first one takes precedence."""
    sources = []

    def note(role: Role, source: Any) -> bool:
        sources.append((role, source))
        return False

    with only_sources([model], note):
        collected(model, {})
    return sources


def loads_in_its_own_way(source: object) -> bool:
    """Return whether the application has overridden a method that loads a source's variables.

    `read_variables` bypasses such a method.
    """
    own = [kind for kind in type(source).__mro__ if not kind.__module__.startswith("pydantic_settings")]
    return any("load_env" in name or "read_env" in name for kind in own for name in vars(kind))


def parsed_variables(source: Any, variables: Mapping[str, str]) -> Any:
    """Normalize variables in the way that an environment or .env source stores them. The source may drop empty variables."""
    module = sys.modules[sys.modules["pydantic_settings"].EnvSettingsSource.__module__]
    return module.parse_env_vars(variables, source.case_sensitive, source.env_ignore_empty, source.env_parse_none_str)


def read_variables(source: Any, variables: Mapping[str, str]) -> dict[str, Any]:
    """Return the values that an environment or .env source would provide if it had only these variables.

    Exceptions from the source propagate.
    """
    own, source.env_vars = source.env_vars, parsed_variables(source, variables)
    try:
        return dict(without_exit(source))
    finally:
        source.env_vars = own
