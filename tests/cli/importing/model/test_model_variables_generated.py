"""`hraft import --model` and mirrors with a `BaseSettings`. pydantic-settings alone is the judge."""

import os
import re
import sys
from datetime import timedelta
from importlib.util import find_spec
from itertools import chain, repeat
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from pydantic import Field, SecretStr, create_model

from hraft.client.mirrors.settings import SettingsReader
from tests.cli.cli_doubles import run
from tests.cli.store.import_doubles import Node
from tests.support.requirements import require

pytestmark = pytest.mark.long

require("pydantic_settings", find_spec("pydantic_settings"), 'pip install -e ".[integration]"')

from pydantic_settings import BaseSettings, EnvSettingsSource, TomlConfigSettingsSource  # noqa: E402

from tests.support.drawn_variables import FIELDS, Cache, Db, check_files  # noqa: E402


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    for name in list(os.environ):
        if name.lower() in FIELDS:
            monkeypatch.delenv(name)
    monkeypatch.setenv("SECRET_KEY", "real")
    yield
    sys.modules.pop("app", None)


@pytest.fixture
def node():
    return Node("writer")


def settings(**options):
    class Base(BaseSettings):
        model_config = options

    return create_model("Settings", __base__=Base, **{name: field[:2] for name, field in FIELDS.items()})


def imports(node, model, text, *words):
    sys.modules["app"] = SimpleNamespace(Settings=model)
    Path("prod.env").write_text(text)
    result, _ = run(node, "import", "prod.env", "--prefix", "p/", "--model", "app:Settings", *words)
    return SimpleNamespace(exit_code=result.exit_code, stderr=result.stderr.partition("hraft: to undo")[0])


def mirrored(node, model):
    Path("prod.env").unlink(missing_ok=True)
    return SettingsReader(model, "p/").read({key[2:]: value.encode() for key, value in node.values("p/").items()}, [])


def test_a_file_gives_the_same_instance_or_a_message_with_the_line():
    check_files(300)


@pytest.mark.parametrize(
    ("options", "text", "has_warning"),
    [
        ({"env_ignore_empty": True}, "SECRET_KEY=\nPORT=\nNAME=a", False),
        ({"env_prefix": "SHOP_", "extra": "ignore"}, "DEBUG=1\nSHOP_PORT=81\nPORT=5432", True),
        ({"env_parse_none_str": "None"}, "PROXY=None", False),
        ({"case_sensitive": True, "env_nested_delimiter": "__"}, "headers__X_Team=a", False),
        ({"env_nested_delimiter": "_"}, "DB_HOST=a", False),
        ({"extra": "ignore"}, "CACHE_SIZE=4", False),
        ({"extra": "ignore"}, "STACK_NAME=a\nPORT=1", True),
        ({}, "DSN=a\nLINK=b", True),
    ],
)
def test_the_options_of_the_model_apply(node, options, text, has_warning):
    model = settings(**options)
    result = imports(node, model, text, "--prune")
    assert dict(model(_env_file="prod.env")) == dict(mirrored(node, model))
    assert has_warning == bool(result.stderr)


@pytest.mark.parametrize(
    ("options", "text", "key"),
    [
        ({}, "DB__HOST=a", "db/host"),
        ({"case_sensitive": True}, "PORT=1", "port"),
        ({"env_prefix": "SHOP_"}, "DB__HOST=a", "db/host"),
    ],
)
def test_a_line_that_pydantic_would_not_read_is_matched_by_its_name_with_a_warning(node, options, text, key):
    assert "warning: prod.env: line 1: " in imports(node, settings(**options), text).stderr
    assert [f"p/{key}"] == list(node.values("p/"))


@pytest.mark.parametrize(
    ("text", "field", "expected"),
    [
        ("PAUSE=90s", "pause", timedelta(seconds=90)),
        ("PROXY=null", "proxy", None),
        ("NAME=", "name", ""),
        ("NAME='${SECRET_KEY}'", "name", "${SECRET_KEY}"),
        ("SECRET_KEY=changethis", "SECRET_KEY", SecretStr("changethis")),
        ("REPLICA__HOST=a", "replica", Db(host="a", pool_size=9)),
    ],
)
def test_the_value_of_a_line_follows_the_rules_of_keys(node, text, field, expected):
    model = settings(env_nested_delimiter="__")
    assert 0 == imports(node, model, text).exit_code
    assert expected == getattr(mirrored(node, model), field)


@pytest.mark.parametrize(("options", "text"), [({"env_parse_enums": True}, "LEVEL=HIGH"), ({}, 'DB={"HOST": "a"}')])
def test_a_value_that_only_pydantic_settings_can_parse_is_refused(node, options, text):
    result = imports(node, settings(**options), text)
    assert 2 == result.exit_code
    assert f"'p/{text.partition('=')[0].lower()}" in result.stderr


@pytest.mark.parametrize(("extra", "code"), [("forbid", 2), ("ignore", 0)])
def test_a_misspelled_variable_is_named(node, extra, code):
    result = imports(node, settings(extra=extra), "NAME=a\nPROT=1")
    assert "line 2" in result.stderr
    assert "port'?" in result.stderr
    assert code == result.exit_code


def test_an_empty_key_in_the_store_for_a_placeholder_gets_a_warning(node):
    node.set({"p/SECRET_KEY": ""})
    assert "'p/SECRET_KEY' is empty" in imports(node, settings(env_ignore_empty=True), "PORT=1\nSECRET_KEY=").stderr


@pytest.mark.parametrize(
    ("text", "code"), [("SHOP_PROT=1\nSHOP_NAME=a", 2), ("PORT=1\nSHOP_NAME=a", 2), ("SHOP_PORT=\nSHOP_NAME=a", 0)]
)
def test_a_line_that_is_left_out_does_not_prune_its_key(node, text, code):
    node.set({"p/port": "9"})
    result = imports(node, settings(env_prefix="SHOP_", extra="ignore", env_ignore_empty=True), text, "--prune")
    assert code == result.exit_code
    assert code == 0 or re.search("line 1.*port'", result.stderr)
    assert "9" == node.values("p/")["p/port"]


def test_a_source_that_loads_in_its_own_way_gets_a_warning(node):
    class Decrypting(EnvSettingsSource):
        def _load_env_vars(self):
            return super()._load_env_vars()

    class Settings(settings()):
        @classmethod
        def settings_customise_sources(cls, settings_cls, **given):
            return given["init_settings"], Decrypting(cls)

    assert "the values are stored as they are written" in imports(node, Settings, "NAME=enc:a").stderr


def test_a_source_that_fails_once_resets_no_field():
    remote = Mock(side_effect=chain([OSError()], repeat({"db": {"host": "a"}})))

    class Settings(BaseSettings):
        db: Db = Db(host="default")

        @classmethod
        def settings_customise_sources(cls, settings_cls, **given):
            return given["init_settings"], lambda: remote()

    assert SettingsReader(Settings, "").read({"db/pool_size": b"2"}, []).db.host == "a"


def test_the_file_of_another_program_prunes_nothing(node):
    assert 2 == imports(node, settings(extra="ignore"), "# Compose\nSTACK=a", "--prune").exit_code


def test_a_plain_model_can_contain_settings(node):
    model = create_model("Settings", name=(str, ""), cache=(Cache, Field(default_factory=Cache)))
    assert "" == imports(node, model, "NAME=a\nCACHE_SIZE=2").stderr
    assert {"p/name": "a", "p/cache/size": "2"} == node.values("p/")


def test_the_model_does_not_get_the_arguments_of_the_command(node, monkeypatch):
    monkeypatch.setattr(sys, "argv", ["hraft", "import"])
    assert 0 == imports(node, settings(cli_parse_args=True), "PORT=1").exit_code


def test_a_model_that_takes_no_keys_is_refused(node):
    class Settings(settings()):
        @classmethod
        def settings_customise_sources(cls, settings_cls, **sources):
            return (sources["env_settings"],)

    result = imports(node, Settings, "PORT=1")
    assert 2 == result.exit_code
    assert "ignores all keys" in result.stderr


@pytest.mark.parametrize("name", ["token", "secret_key"], ids=["env_file", "environment"])
def test_a_local_value_does_not_hide_that_a_required_key_is_pruned(node, name):
    class Base(BaseSettings, env_file=".env", extra="ignore"):
        port: int = 1

    Path(".env").write_text("TOKEN=local")
    node.set({f"p/{name}": "a", "p/port": "1"})
    result = imports(node, create_model("Settings", __base__=Base, **{name: (str, ...)}), "PORT=2", "--prune")
    assert f"'p/{name}'" in result.stderr


# --- mirrors ----------------------------------------------------------------------------------------


class Commas(EnvSettingsSource):
    def decode_complex_value(self, field_name, field, value):
        return value.split(",")


@pytest.mark.parametrize(
    "source",
    [
        lambda model, given: given["file_secret_settings"],
        lambda model, given: TomlConfigSettingsSource(model, "a.toml"),
        lambda model, given: TomlConfigSettingsSource(model, given["init_settings"].init_kwargs.get("file")),
        lambda model, given: Commas(model, env_nested_delimiter="_"),
    ],
    ids=["secrets", "TOML", "a file that a key names", "own class"],
)
def test_a_key_leaves_the_values_of_each_source(source, monkeypatch):
    class Settings(BaseSettings, secrets_dir="."):
        db: Db = Db(host="default")
        hosts: list[str] = Field(default_factory=list)
        file: str = ""

        @classmethod
        def settings_customise_sources(cls, settings_cls, **given):
            return given["init_settings"], source(cls, given)

    Path("db").write_text('{"host": "a"}')
    Path("a.toml").write_text('db.host = "a"')
    monkeypatch.setenv("HOSTS", "a,b")
    monkeypatch.setenv("DB_HOST", "a")
    found = SettingsReader(Settings, "").read({"db/pool_size": b"2", "file": b"a.toml"}, [])
    assert Settings(db={"pool_size": 2}, file="a.toml") == found


def test_a_source_can_provide_a_whole_instance():
    class Settings(BaseSettings):
        db: Db

        @classmethod
        def settings_customise_sources(cls, settings_cls, **given):
            return given["init_settings"], lambda: {"db": Db(host="a")}

    assert Settings() == SettingsReader(Settings, "").read({}, [])
