"""A program gets the settings of its file and of its keys, or a message names the key. Only commands and mirrors are used."""

import dataclasses
import json
import re
from datetime import timedelta
from difflib import get_close_matches
from typing import Annotated, Any

import msgspec
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, BeforeValidator, Field, create_model, model_validator

from tests.support.mirrored_store import WITH_MODEL
from tests.support.paths import ROOT


def imports(store, document, model=None):
    return store.imports(json.dumps(document), "json", *(WITH_MODEL if model else ()), model=model)


def lines_with(text, lines):
    return [line for line in lines if text in line]


# --- stored keys ------------------------------------------------------------------------------------


def test_an_empty_file_checks_the_stored_keys(store):
    """The changelog recommends this command before a deployment."""
    model = create_model("Settings", size=(int, ...), verify=(bool | str, True), anything=(Any, None), name=(Any, None))
    for name, value in {"size": "1", "verify": "off", "anything": "false", "name": "a"}.items():
        store.put(name, value)
    outcome = store.imports("{}\n", "json", *WITH_MODEL, "--dry-run", model=model)
    assert 2 == outcome.exit_code
    assert ["p/anything", "p/verify"] == re.findall("'(p/.*?)'", outcome.messages)


# --- order ------------------------------------------------------------------------------------------

RULES = {"vip": "^vip-", "default": ".*"}


class Routes(BaseModel):
    rules: dict[str, str] = {}


def test_a_running_mirror_has_the_order_of_a_new_one(store):
    imports(store, {"rules": RULES}, Routes)
    running = store.mirror(Routes)
    store.put("rules/beta", "^beta-")
    assert ["beta", "default", "vip"] == list(store.new_value(Routes).rules) == list(running.value.rules)


def test_a_running_mirror_without_a_model_has_byte_order(store):
    running = store.mirror()
    for name in ("b", "ключ", "a/b", "a-b", "Z"):
        store.put(name, "1")
    assert ["Z", "a-b", "a/b", "b", "ключ"] == list(store.mirror()) == list(running)


# --- locks, elections and jobs ----------------------------------------------------------------------


class Web(BaseModel):
    maintenance: Annotated[bool, BeforeValidator(lambda value: value == "on" if isinstance(value, str) else bool(value))] = False


class Collecting(BaseModel):
    names: list[str] = []

    @model_validator(mode="before")
    @classmethod
    def _collect(cls, data):
        return {"names": sorted(data)}


def hold_lock(store):
    store.done(store.client.lock("p/maintenance").__aenter__())


def win_election(store):
    store.done(store.client.elect("p/maintenance").campaign("web1"))


def finish_job(store):
    async def job():
        async with store.client.once("p/maintenance", "2027-03") as run:
            assert run

    store.done(job())


def hold_etcd_lock(store):
    lease = store.done(store.client.lease(60))
    store.done(store.client.put(f"p/maintenance/{lease.id:x}", "", lease=lease.id))


@pytest.mark.parametrize("action", [hold_lock, win_election, finish_job, hold_etcd_lock])
@pytest.mark.parametrize("model", [Web, Collecting])
def test_the_key_of_a_lock_or_a_job_does_not_reach_the_model(store, model, action):
    running = store.mirror(model)
    action(store)
    assert store.keys()
    assert model() == running.value == store.new_value(model)
    assert [] == store.log


def test_settings_that_expire_arrive_beside_a_lock(store):
    class Service(Web):
        banner: str = ""
        addresses: dict[str, str] = {}

    lease = store.done(store.client.lease(60))
    store.done(store.client.put("p/addresses/web1", "10.0.0.1", lease=lease.id))
    store.done(store.client.put("p/banner", "sale", ttl_seconds=60))
    hold_lock(store)
    assert Service(banner="sale", addresses={"web1": "10.0.0.1"}) == store.new_value(Service)


def test_a_field_named_once_takes_its_key_beside_a_job(store):
    class Retry(BaseModel):
        once: str = ""

    class Service(Web):
        retry: Retry = Retry()

    store.put("retry/once", "2027-03")
    finish_job(store)
    assert Service(retry=Retry(once="2027-03")) == store.new_value(Service)


def test_an_unknown_key_does_not_stop_a_model_whose_validator_suggests_names(store):
    class Strict(BaseModel):
        page_size: int = 20

        @model_validator(mode="before")
        @classmethod
        def _refuse_unknown(cls, data):
            for name in data.keys() - cls.model_fields.keys():
                raise ValueError(f"unknown name {name}; similar: {get_close_matches(name, cls.model_fields, cutoff=0.85)}")
            return data

    store.put("page_size", "5")
    store.put("page_sizes", "6")
    assert Strict(page_size=5) == store.new_value(Strict)
    assert lines_with("'p/page_sizes'", store.log)


# --- extra values -----------------------------------------------------------------------------------


class Flags(BaseModel, extra="allow"):
    page_size: int = 20


def test_the_manual_has_the_rule_for_extra_values(store):
    store.put("beta", "false")
    assert "false" == store.new_value(Flags).beta
    assert 'extra="allow"' in (ROOT / "docs" / "use/settings.md").read_text("utf-8")


# --- keys that no field reads -----------------------------------------------------------------------


class Shop(BaseModel):
    maintenance: bool = Field(False, validation_alias="SHOP_DOWN")
    timeout: int = Field(30, validation_alias=AliasPath("http", "timeout"))


class RenamedShop(msgspec.Struct):
    maintenance: bool = msgspec.field(default=False, name="SHOP_DOWN")


ALIASED = [(Shop, "maintenance", "SHOP_DOWN"), (RenamedShop, "maintenance", "SHOP_DOWN"), (Shop, "timeout", "http/timeout")]


@pytest.mark.parametrize(("model", "attribute", "alias"), ALIASED)
def test_a_mirror_names_the_alias_for_a_key_with_the_name_of_the_attribute(store, model, attribute, alias):
    store.put(attribute, "1")
    assert model() == store.new_value(model)
    [line] = lines_with(f"'p/{attribute}'", store.log)
    assert f"'p/{alias}'" in line


@pytest.mark.parametrize(("model", "attribute", "alias"), ALIASED)
def test_the_import_names_the_alias_for_a_key_with_the_name_of_the_attribute(store, model, attribute, alias):
    outcome = imports(store, {attribute: 1}, model)
    assert (2, {}) == (outcome.exit_code, store.keys())
    [error] = lines_with(f"'p/{attribute}'", outcome.errors)
    assert f"'p/{alias}'" in error


def test_the_suggestion_for_a_misspelled_alias_path_is_the_key_that_works(store):
    outcome = imports(store, {"http": {"timout": 5}}, Shop)
    assert lines_with("'p/http/timeout'", outcome.errors)


def test_a_key_that_resembles_no_field_is_logged_once(store):
    store.mirror(Shop)
    store.put("zebra", "1")
    store.put("SHOP_DOWN", "on")
    store.put("zebra", "2")
    assert 1 == len(lines_with("'p/zebra'", store.log))


# --- keys that hide other keys ----------------------------------------------------------------------


class Proxy(BaseModel):
    url: str = ""


class Tls(BaseModel):
    cert: str = ""


class Network(BaseModel):
    proxy: Proxy | None = None
    tls: bool | Tls = True
    limits: dict[str, int] = {}


#: Two files, and the key of the first one that hides the value of the second one.
HIDING = [
    ({"proxy": {"url": "a"}}, {"proxy": None}, "'p/proxy/url'"),
    ({"tls": False}, {"tls": {"cert": "a"}}, "'p/tls'"),
]


@pytest.mark.parametrize(("first", "second", "hiding"), HIDING)
def test_a_value_that_stored_keys_hide_is_refused_with_a_model(store, first, second, hiding):
    imports(store, first, Network)
    before = store.keys()
    outcome = imports(store, second, Network)
    assert (2, before) == (outcome.exit_code, store.keys())
    assert lines_with(f"because {hiding} takes precedence (it is only in the store", outcome.errors)


@pytest.mark.parametrize(("first", "second", "hiding"), HIDING)
def test_pruning_deletes_the_keys_that_would_hide_a_value(store, first, second, hiding):
    imports(store, first, Network)
    store.imports(json.dumps(second), "json", *WITH_MODEL, "--prune", model=Network)
    assert Network(**second) == store.new_value(Network)


def test_a_stored_null_that_the_file_overrides_does_not_stop_the_import(store):
    store.put("proxy", "null")
    imports(store, {"proxy": {"url": "a"}}, Network)
    assert Proxy(url="a") == store.new_value(Network).proxy


@pytest.mark.parametrize(("value", "exit_code"), [(2, 0), (3, 2)])
def test_a_stored_name_of_the_same_field_stops_the_import_only_if_its_value_differs(store, value, exit_code):
    model = create_model("Settings", size=(int, Field(validation_alias=AliasChoices("new", "old"))))
    store.put("new", "2")
    assert exit_code == imports(store, {"old": value}, model).exit_code


@pytest.mark.parametrize(("first", "second", "hiding"), HIDING)
def test_a_value_that_stored_keys_hide_gets_a_warning_without_a_model(store, first, second, hiding):
    imports(store, first)
    outcome = imports(store, second)
    assert 0 == outcome.exit_code
    assert lines_with(hiding, outcome.warnings)


@pytest.mark.parametrize("model", [Network, None])
def test_an_empty_table_over_stored_entries_gets_a_warning(store, model):
    imports(store, {"limits": {"a": 1}}, model)
    outcome = imports(store, {"limits": {}}, model)
    assert 0 == outcome.exit_code
    assert lines_with("'p/limits", outcome.warnings)


def test_a_mirror_logs_a_key_that_other_keys_hide_once(store):
    store.put("proxy/url", "a")
    running = store.mirror(Network)
    store.put("proxy", "none")
    store.put("proxy/url", "b")
    assert Proxy(url="b") == running.value.proxy
    assert 1 == len(lines_with("'p/proxy'", store.log))


# --- AliasPath --------------------------------------------------------------------------------------


class Paths(BaseModel):
    wait: timedelta = Field(timedelta(0), validation_alias=AliasPath("db", "timeout"))
    password: str = Field("", validation_alias=AliasPath("db", "password"))


@pytest.mark.parametrize(("timeout", "seconds", "password"), [("30", 30, "123456"), ("5m", 300, "a"), ("30", 30, '{"a": 1}')])
def test_an_alias_path_is_read_by_its_annotation(store, timeout, seconds, password):
    store.put("db/timeout", timeout)
    store.put("db/password", password)
    assert Paths(db={"timeout": seconds, "password": password}) == store.new_value(Paths)


def test_a_file_for_alias_paths_is_imported_without_a_message(store):
    document = {"db": {"timeout": 30, "password": "123456"}}
    assert "" == imports(store, document, Paths).messages
    assert Paths(**document) == store.new_value(Paths)


# --- keys below a JSON key --------------------------------------------------------------------------


@dataclasses.dataclass
class Pool:
    min: int = 0
    max: int = 5


@dataclasses.dataclass
class Db:
    pool: Pool = dataclasses.field(default_factory=Pool)
    weights: dict[str, int] = dataclasses.field(default_factory=dict)


@dataclasses.dataclass
class Deep:
    db: Db = dataclasses.field(default_factory=Db)


def test_a_key_two_levels_below_a_json_key_keeps_the_other_fields(store):
    store.put("db", '{"pool": {"min": 2, "max": 9}}')
    store.put("db/pool/max", "20")
    assert Pool(min=2, max=20) == store.new_value(Deep).db.pool


def test_a_key_two_levels_below_a_json_key_keeps_the_other_entries_and_their_order(store):
    store.put("db", '{"weights": {"c": 1, "b": 2, "a": 3}}')
    store.put("db/weights/b", "20")
    assert [("c", 1), ("b", 20), ("a", 3)] == list(store.new_value(Deep).db.weights.items())
