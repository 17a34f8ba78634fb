"""`hraft import --model` with each kind of source in each position. The real constructor of the model is the judge."""

import json
import sys
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from hraft.client.mirrors.settings import SettingsReader
from tests.cli.cli_doubles import run
from tests.cli.store.import_doubles import Node
from tests.support.requirements import require

require("pydantic_settings", find_spec("pydantic_settings"), 'pip install -e ".[test]"')

import pydantic_settings as library  # noqa: E402

#: Each of them sets `token`. Machines of a program get their secrets, but may lack these.
LOCAL_FILES = {
    "local.json": '{"token": "local"}',
    "local.toml": 'token = "local"',
    "local.yaml": "token: local",
    "local.env": "TOKEN=local",
    "pyproject.toml": '[tool.pydantic-settings]\ntoken = "local"',
}
#: The arguments of the library's sources, after the model.
ARGUMENTS = {
    "JsonConfig": {"json_file": "local.json"},
    "TomlConfig": {"toml_file": "local.toml"},
    "YamlConfig": {"yaml_file": "local.yaml"},
    "PyprojectTomlConfig": {},
    "DotEnv": {"env_file": "local.env"},
    "Env": {},
    "Secrets": {"secrets_dir": "secrets"},
    "NestedSecrets": {"secrets_dir": "secrets"},
    "Cli": {"cli_parse_args": ["--token", "given"]},
    "AWSSecretsManager": {"secret_id": "shop"},
    "AWSSystemsManager": {},
}
#: The first one is abstract, and the others need the libraries of their vendors.
NOT_BUILT = {"PydanticBase", "AzureKeyVault", "GoogleSecretManager"}
EXPORTED = {name.removesuffix("SettingsSource") for name in library.__all__ if name.endswith("SettingsSource")}


class OwnEnvironment(library.EnvSettingsSource):
    pass


class OwnFile(library.DotEnvSettingsSource):
    pass


def of_library(name):
    return lambda model, given: getattr(library, f"{name}SettingsSource")(model, **ARGUMENTS[name])


SOURCES = {name: of_library(name) for name in sorted(EXPORTED & ARGUMENTS.keys())} | {
    "given environment": lambda model, given: given["env_settings"],
    "own environment": lambda model, given: OwnEnvironment(model),
    "own file": lambda model, given: OwnFile(model, env_file="local.env"),
    "copied arguments": lambda model, given: library.InitSettingsSource(model, dict(given["init_settings"]())),
    "wrapped arguments": lambda model, given: lambda: given["init_settings"](),
    "file as arguments": lambda model, given: library.InitSettingsSource(model, of_library("JsonConfig")(model, given)()),
}
each_source = pytest.mark.parametrize("name", SOURCES)


@pytest.fixture(autouse=True)
def surroundings(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    for name in ("TOKEN", "PAGE"):
        monkeypatch.delenv(name, raising=False)
    Path("secrets").mkdir()
    for name, text in {**LOCAL_FILES, "secrets/token": "secret"}.items():
        Path(name).write_text(text)
    service = Mock()
    service.get_secret_value.return_value = {"SecretString": '{"token": "remote"}'}
    service.get_paginator().paginate.return_value = [{"Parameters": [{"Name": "/token", "Value": "remote"}]}]
    if aws := sys.modules.get("pydantic_settings.sources.providers.aws"):
        monkeypatch.setattr(aws, "boto3_client", Mock(return_value=service))
        for name in vars(aws).copy():
            if name.startswith("import_aws"):
                monkeypatch.setattr(aws, name, Mock())
    yield
    sys.modules.pop("app", None)


def settings(*sources, token=...):
    """Return a model with these sources. None stands for `init_settings`."""
    default = token

    class Settings(library.BaseSettings, extra="ignore"):
        token: str = default
        page: int = 1

        @classmethod
        def settings_customise_sources(cls, settings_cls, **given):
            return tuple(given["init_settings"] if each is None else each(cls, given) for each in sources)

    return Settings


def built(model, **arguments):
    with suppress(ValueError):
        return model(**arguments)


def imports(model, name="new.json", text='{"page": 50}'):
    sys.modules["app"], node = SimpleNamespace(Settings=model), Node("writer")
    Path(name).write_text(text)
    result, _ = run(node, "import", name, "--prefix", "p/", "--model", "app:Settings")
    return SimpleNamespace(exit_code=result.exit_code, stderr=result.stderr, keys=node.values("p/"))


def test_no_source_of_the_library_is_forgotten():
    assert EXPORTED <= {*ARGUMENTS, *NOT_BUILT, "Init"}


@each_source
def test_ignored_keys_get_a_warning(name, monkeypatch):
    monkeypatch.setenv("TOKEN", "variable")
    model = settings(SOURCES[name], token="default")
    assert (model(page=50).page != 50) == ("ignores all keys" in imports(model).stderr)


@each_source
@pytest.mark.parametrize("step", [1, -1], ids=["after the keys", "before the keys"])
def test_keys_that_need_a_local_file_get_a_warning(name, step):
    model = settings(*(None, SOURCES[name])[::step])
    is_valid, result = built(model, page=50) is not None, imports(model)
    for file in LOCAL_FILES:
        Path(file).unlink()
    assert (0 if is_valid else 2) == result.exit_code
    assert (is_valid and built(model, page=50) is None) == ("without the local files" in result.stderr)
    assert "ignores all keys" not in result.stderr


@pytest.mark.parametrize("name", ["copied arguments", "wrapped arguments"])
def test_a_source_that_passes_the_keys_on_is_no_local_file(name):
    result = imports(settings(SOURCES[name]), text=json.dumps({"token": "key"}))
    assert (0, False) == (result.exit_code, "warning" in result.stderr)


@each_source
@pytest.mark.parametrize("step", [1, -1], ids=["after the environment", "before the environment"])
def test_only_sources_of_variables_read_the_lines(name, step, monkeypatch):
    """The prefix of one source of variables says which line is meant, and the other source must not add its own."""
    model = settings(None, *(lambda model, given: OwnEnvironment(model, env_prefix="SHOP_"), SOURCES[name])[::step], token="")
    result = imports(model, "new.env", "SHOP_PAGE=50\ntoken=line\n")
    Path("local.env").write_text("token=line")
    monkeypatch.setenv("token", "line")
    is_read = model().token == "line"
    assert is_read == ("p/token" in result.keys)


@pytest.mark.parametrize("version", ["2.1.0", "2.5.2"])
def test_an_old_library_is_named_and_mirrors_work(version, monkeypatch):
    monkeypatch.setattr(library, "__version__", version)
    model = settings(None, SOURCES["given environment"], token="")
    result = imports(model)
    assert (0, {"p/page": "50"}) == (result.exit_code, result.keys)
    assert f"pydantic-settings 2.6 or later, and this is {version}" in result.stderr
    assert 50 == SettingsReader(model, "p/").read({"page": b"50"}, []).page


def test_a_library_that_cannot_parse_variables_is_refused(monkeypatch):
    monkeypatch.setattr(library, "__version__", "2.1.0")
    result = imports(settings(None, SOURCES["given environment"], token=""), "new.env", "PAGE=50")
    assert (2, {}) == (result.exit_code, result.keys)
    assert "cannot be imported: this version of pydantic-settings" in result.stderr
