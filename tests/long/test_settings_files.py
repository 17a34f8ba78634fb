"""A file gives the same instance through `hraft import` and a mirror as through its own reader and the model's library."""

from importlib.util import find_spec

import pydantic
from hypothesis import event, given, settings

from hraft.client.mirrors.settings import SettingsReader
from tests.support.requirements import require

require("pydantic_settings", find_spec("pydantic_settings"), 'pip install -e ".[integration]"')

from tests.support.drawn_settings import files, judge  # noqa: E402


@settings(max_examples=300)
@given(files())
def test_a_file_gives_the_same_instance_or_a_message(file):
    event(judge(*file))


class Db(pydantic.BaseModel):
    host: str = "localhost"
    port: int = 5432
    password: str = "default"


def test_the_environment_goes_before_the_default_of_a_nested_model(monkeypatch):
    from pydantic_settings import BaseSettings

    class Settings(BaseSettings, env_nested_delimiter="__"):
        db: Db = Db(port=6432)

    def read():
        return SettingsReader(Settings, "web/").read({"db/host": b"prod"}, []).db

    monkeypatch.setenv("DB__PASSWORD", "secret")
    assert Db(host="prod", port=6432, password="secret") == read()
    monkeypatch.setenv("DB__PORT", "1")
    assert Db(host="prod", port=1, password="secret") == read()


def test_an_argument_of_a_default_wins_over_the_environment_of_its_own_class(monkeypatch):
    from pydantic_settings import BaseSettings

    class Pool(BaseSettings):
        host: str = ""
        port: int = 5432

    class Settings(pydantic.BaseModel):
        db: Pool = Pool(port=6432)

    monkeypatch.setenv("PORT", "80")
    assert 6432 == SettingsReader(Settings, "web/").read({"db/host": b"a"}, []).db.port
