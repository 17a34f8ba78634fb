"""A model that calls `sys.exit` rejects its input. A signal handler that calls `sys.exit` ends the program."""

import argparse
import dataclasses
import signal
import sys
from concurrent.futures import ThreadPoolExecutor

import msgspec
import pydantic
import pydantic_settings
import pytest

from hraft import InvalidSettings
from hraft.client.mirrors.settings import SettingsReader


def check(workers):
    if workers < 1:
        sys.exit("workers must be positive")


@dataclasses.dataclass
class Plain:
    workers: int = 4

    def __post_init__(self):
        check(self.workers)


class Struct(msgspec.Struct):
    workers: int = 4

    def __post_init__(self):
        check(self.workers)


class Validated(pydantic.BaseModel):
    workers: int = 4

    @pydantic.model_validator(mode="after")
    def _check(self):
        check(self.workers)
        return self


@dataclasses.dataclass
class WithFactory:
    pool: Plain = dataclasses.field(default_factory=lambda: sys.exit("no pool"))


class WithSource(pydantic_settings.BaseSettings):
    workers: int = 4

    @classmethod
    def settings_customise_sources(cls, *_, **__):
        sys.exit("no env file")


def read(model, values):
    return SettingsReader(model, "web/").read(values, list(values))


def read_in_thread(model, values):
    with ThreadPoolExecutor() as threads:
        return threads.submit(read, model, values).result()


@pytest.mark.parametrize("reader", [read, read_in_thread])
@pytest.mark.parametrize("model", [Plain, Struct, Validated])
def test_a_validator_that_exits_rejects_the_key(model, reader):
    error = reader(model, {"workers": b"0"})
    assert isinstance(error, InvalidSettings)
    assert ("web/workers",) == error.keys
    assert "workers must be positive" in str(error)


def test_a_nested_validator_that_exits_rejects_the_key():
    error = read(dataclasses.make_dataclass("Outer", [("pool", Plain)]), {"pool/workers": b"0"})
    assert ("web/pool/workers",) == error.keys


@pytest.mark.parametrize(
    ("model", "key", "reason"), [(WithFactory, "pool/workers", "no pool"), (WithSource, "WORKERS", "no env file")]
)
def test_a_factory_or_source_that_exits_makes_the_settings_invalid(model, key, reason):
    assert reason in str(read(model, {key: b"1"}))


@pytest.mark.parametrize(("argument", "code"), [("--help", 0), ("--unknown", 2)])
def test_a_model_that_parses_the_command_line_can_end_the_program(argument, code, capsys):
    class Command(pydantic_settings.BaseSettings, cli_parse_args=[argument]):
        workers: int = 4

    with pytest.raises(SystemExit) as stop:
        read(Command, {"workers": b"1"})
    assert code == stop.value.code
    assert 1 == "".join(capsys.readouterr()).count("usage:")


def test_a_validator_that_passes_a_key_to_argparse_rejects_the_key():
    class WithOptions(pydantic_settings.BaseSettings):
        options: str = ""

        def model_post_init(self, _):
            argparse.ArgumentParser().parse_args(self.options.split())

    assert ("web/options",) == read(WithOptions, {"options": b"--unknown"}).keys


@pytest.fixture
def exiting_handler():
    earlier = signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    yield
    signal.signal(signal.SIGTERM, earlier)


@pytest.mark.usefixtures("exiting_handler")
@pytest.mark.parametrize(("workers", "interrupted_build"), [(1, 1), (0, 1), (0, 2)])
def test_a_signal_handler_that_exits_during_validation_ends_the_program(workers, interrupted_build):
    builds = []

    @dataclasses.dataclass
    class Interrupted:
        workers: int = 4

        def __post_init__(self):
            builds.append(self)
            if len(builds) == interrupted_build:
                signal.raise_signal(signal.SIGTERM)
            check(self.workers)

    with pytest.raises(SystemExit):
        read(Interrupted, {"workers": b"%d" % workers})
