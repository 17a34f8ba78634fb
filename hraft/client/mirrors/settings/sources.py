"""Asks a `BaseSettings` of pydantic for its sources and for what they say. None of the library's rules is repeated here."""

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

from hraft.client.mirrors.settings.models import fields_of, is_settings

#: A name and a value that no program uses.
_PROBE = "hraft_probe_of_sources"


class _Collected(Exception):
    """Ends the constructor of a model before it validates."""


class Role(Enum):
    """Where a source gets its values. Its class does not show that: JSON files are an `InitSettingsSource`, for example."""

    ARGUMENTS = auto()
    ENVIRONMENT = auto()
    ENV_FILE = auto()
    #: A directory or a service with secrets, or the command line.
    DEPLOYMENT = auto()
    #: Other files, and what a program has invented.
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
    """Return what `model(**arguments)` collects from all its sources. That is nothing for other models, or if a source fails."""
    return _try_collecting(model, arguments) or {}


def _try_collecting(model: Any, arguments: Mapping[str, object]) -> dict[str, Any] | None:
    """Return None if the constructor does not get as far as validating."""

    def validate(data: Mapping[str, Any], **_: object) -> None:
        raise _Collected(dict(data))

    if is_settings(model):
        instance = object.__new__(model)
        vars(instance)["__pydantic_validator__"] = SimpleNamespace(validate_python=validate)  # Other threads use the class.
        # A remote source may fail once. One that goes on failing does so for the real instance, too, which reports it.
        for _ in range(2):
            try:
                instance.__init__(**arguments)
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
    # No source overrides a name that is not a field. The fields are for a program that lets only those through.
    for names in ([_PROBE], [name for field in fields_of(model) for name in field.names]):
        document = _try_collecting(model, dict.fromkeys(names, _PROBE))
        if document is None or _PROBE in repr(document):
            return False
    return True


@contextmanager
def only_sources(models: Iterable[Any], is_kept: Callable[[Role, Any], bool]) -> Iterator[None]:
    """Let the models use only some of their sources in this thread.

    This changes their classes and the environment, so it is not for mirrors.
    """
    thread = get_ident()

    def filtered(original: Callable[..., tuple[Any, ...]]) -> Any:
        def customise(model: Any, *arguments: Any, **given: Any) -> tuple[Any, ...]:
            if get_ident() != thread or arguments:  # The library passes names, so the caller is a derived model.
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
    """Return the sources of a model with their roles. `given` are the four sources that the library offers."""
    sources = customise(**given)
    known = {id(given[name]): role for name, role in _GIVEN_ROLES.items()}
    twins = sources
    if any(id(source) not in known for source in sources):
        # The sources are made once more, with a probe among the arguments and in the environment.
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
    """Return the role of a source that was made while the probes were set."""
    if hasattr(source, "env_vars"):
        if hasattr(source, "env_file"):
            return Role.ENV_FILE
        with suppress(Exception):  # Only names are read, because a service would be asked for each value.
            if loads_in_its_own_way(source) or any(_PROBE in name.lower() for name in source.env_vars):
                return Role.ENVIRONMENT
        return Role.DEPLOYMENT
    if hasattr(source, "secrets_dir"):
        return Role.DEPLOYMENT
    with suppress(Exception):
        if _PROBE in repr(source()):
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
    """Return whether a program has replaced how a source gets its variables, which `read_variables` passes by."""
    own = [kind for kind in type(source).__mro__ if not kind.__module__.startswith("pydantic_settings")]
    return any("load_env" in name or "read_env" in name for kind in own for name in vars(kind))


def parsed_variables(source: Any, variables: Mapping[str, str]) -> Any:
    """Return variables as a source of the environment or of an .env file keeps them. It may leave out empty ones."""
    module = sys.modules[sys.modules["pydantic_settings"].EnvSettingsSource.__module__]
    return module.parse_env_vars(variables, source.case_sensitive, source.env_ignore_empty, source.env_parse_none_str)


def read_variables(source: Any, variables: Mapping[str, str]) -> dict[str, Any]:
    """Return what such a source would say if it had only these variables. Raises what the source raises."""
    own, source.env_vars = source.env_vars, parsed_variables(source, variables)
    try:
        return dict(source())
    finally:
        source.env_vars = own
