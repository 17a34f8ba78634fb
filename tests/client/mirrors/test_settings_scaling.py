"""The work to read the settings is proportional to the number of fields and keys. The tests count calls, and not time."""

import dataclasses
import sys
from datetime import timedelta

import pydantic
import pytest

from hraft import InvalidSettings
from tests.support.paused_collector import paused_collector
from tests.support.settings_readers import a_dataclass, a_pydantic_model, a_struct, read


def flat(define, count):
    return define(**{f"f{number}": (int, 0) for number in range(count)}), {f"f{number}": "1" for number in range(count)}


def nested(define, count):
    section, keys = flat(define, 5)
    names = [f"s{number}" for number in range(count // 5)]
    return define(**dict.fromkeys(names, section)), {f"{name}/{key}": "1" for name in names for key in keys}


def unknown_keys(define, count):
    model, keys = flat(define, count)
    return model, keys | {f"x{number}": "1" for number in range(count)}


def invalid_keys(define, count):
    model, keys = flat(define, count)
    return model, dict.fromkeys(keys, "many")


def default_instance(define, count):
    fields = {f"f{number}": int for number in range(count)}
    section = define(**fields)
    default = section(**dict.fromkeys(fields, 2))
    field = dataclasses.field(default_factory=lambda: default)
    return a_dataclass(section=(section, field)), {"section/f0": "1"}


def alias_paths(count):
    paths = {f"f{number}": pydantic.AliasPath("at", f"f{number}") for number in range(count)}
    model = a_pydantic_model(**{name: (int, pydantic.Field(validation_alias=path)) for name, path in paths.items()})
    return model, {f"at/{name}": "1" for name in paths}


def unions_with_durations(count):
    plain = pydantic.create_model("Plain", host=(str, ""))
    expiring = pydantic.create_model("Expiring", ttl=(timedelta, ...))
    return a_pydantic_model(caches=dict[str, plain | expiring]), {f"caches/{number}/ttl": "5m" for number in range(count)}


def names_that_a_validator_rejects(count):
    class Model(pydantic.BaseModel):
        @pydantic.model_validator(mode="before")
        @classmethod
        def reject(cls, data):
            for name in data:
                raise ValueError(f"unknown setting {name}")
            return data

    return Model, {f"x{number}": "1" for number in range(count)}


def calls_count(model, keys, is_valid):
    """Count the calls of Python and C functions, and the steps of generators."""
    count = 0

    def add(*_):
        nonlocal count
        count += 1

    with paused_collector():
        sys.setprofile(add)
        try:
            result = read(model, keys)
        finally:
            sys.setprofile(None)
    assert is_valid != isinstance(result, InvalidSettings)
    return count


def assert_linear(scenario, is_valid=True):
    small = calls_count(*scenario(25), is_valid)
    large = calls_count(*scenario(200), is_valid)
    assert large < 1.2 * 8 * small


@pytest.mark.parametrize("define", [a_dataclass, a_struct, a_pydantic_model])
@pytest.mark.parametrize("scenario", [flat, nested, unknown_keys, invalid_keys, default_instance])
def test_fields_take_linear_work(define, scenario):
    assert_linear(lambda count: scenario(define, count), is_valid=scenario is not invalid_keys)


@pytest.mark.parametrize("scenario", [alias_paths, unions_with_durations, names_that_a_validator_rejects])
def test_features_of_pydantic_take_linear_work(scenario):
    assert_linear(scenario)


@pytest.mark.parametrize("extra", ["ignore", "forbid"])
@pytest.mark.parametrize("pattern", ["{0}/colour", "{0}/prot", "{0}/new{0}", "{0}/a/b", "{0}/port/a", "x{0}/y"])
def test_unknown_keys_in_the_entries_of_a_mapping_take_linear_work(extra, pattern):
    tenant = pydantic.create_model("Tenant", __config__={"extra": extra}, host=(str, ""), port=(int, 1))
    model = a_pydantic_model(tenants=dict[str, tenant | None])

    def scenario(count):
        keys = {f"tenants/{number}/host": "a" for number in range(count)}
        return model, keys | {f"tenants/{pattern.format(number)}": "null" for number in range(count)}

    assert_linear(scenario)


class Left(pydantic.BaseModel):
    inner: Left | Right | None = None


class Right(pydantic.BaseModel):
    inner: Left | Right | None = None
    size: int = 0


def test_the_work_for_nested_unions_is_not_exponential():
    read(Left, {"inner/size": "1"})  # pydantic completes the models on their first use.
    shallow = calls_count(Left, {"inner/" * 4 + "size": "1"}, is_valid=True)
    deep = calls_count(Left, {"inner/" * 8 + "size": "1"}, is_valid=True)
    assert deep < 4 * shallow
