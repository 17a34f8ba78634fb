"""Programs with 0.14, with 0.15 and with this version read the file's values after `hraft import --model` of this version."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

import hraft
from hraft import limits
from tests.releases import unpack_source
from tests.support.processes import PATIENCE_SECONDS
from tests.support.requirements import needs_library

pytestmark = [needs_library("requests"), needs_library("pydantic", "test")]

TYPES = """
from collections import Counter, OrderedDict, UserDict
from dataclasses import dataclass
from typing import Annotated, TypedDict, TypeVar

import msgspec
import pydantic
from pydantic_core import core_schema
from requests.structures import CaseInsensitiveDict

T = TypeVar("T")

class Greeting(TypedDict):
    hello: str

@dataclass
class Server:
    host: str

class ByName(dict[str, T]):
    @classmethod
    def __get_pydantic_core_schema__(cls, source, handler):
        return core_schema.no_info_after_validator_function(cls, handler(dict[str, source.__args__[0]]))

class Access(dict[str, bool]): ...
class Labels(dict[str, str]): ...
class Texts(dict[str, dict[str, str]]): ...
class Greetings(dict[str, Greeting]): ...
class Servers(dict[str, Server]): ...
class UserTexts(UserDict[str, dict[str, str]]): ...

@dataclass
class InDataclass:
    access: ByName[bool]

class InStruct(msgspec.Struct):
    access: ByName[bool]
    texts: Texts

class InPydantic(pydantic.BaseModel):
    access: ByName[bool]
    versions: ByName[str]
    texts: ByName[dict[str, str]]
"""

PROGRAM = """
import dataclasses, json, os, sys
from collections.abc import Mapping

import hraft, msgspec
from shop import Settings

def plain(value):
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.asdict(value)
    return vars(value)

assert hraft.__file__.startswith(os.environ["PYTHONPATH"])
with hraft.BlockingClient(sys.argv[1]) as client, client.mirror("web/", model=Settings) as mirror:
    print(json.dumps(mirror.value, default=plain))
"""

ACCESS = {"guests": False, "staff": True}
TEXTS = {"de": {"hello": "Hallo"}, "fr": {"hello": "Bonjour"}}

#: The annotation and the value of each field that an import with 0.14 stores as JSON.
JSON_FIELDS = {
    "booleans": ("ByName[bool]", ACCESS),
    "floats": ("ByName[float]", {"a": 1.5}),
    "digits": ("ByName[str]", {"a": "02", "b": "text"}),
    "headers": ("CaseInsensitiveDict[str]", {"X-Version": "02"}),
    "tables": ("ByName[dict[str, str]]", TEXTS),
    "inherited_booleans": ("Access", ACCESS),
    "inherited_digits": ("Labels", {"a": "02"}),
    "inherited_tables": ("Texts", TEXTS),
    "typed_dicts": ("Greetings", TEXTS),
    "dataclasses": ("Servers", {"main": {"host": "db1"}}),
    "user_dict": ("UserTexts", TEXTS),
    "in_dataclass": ("InDataclass", {"access": ACCESS}),
    "in_struct": ("InStruct", {"access": ACCESS, "texts": TEXTS}),
    "in_pydantic": ("InPydantic", {"access": ACCESS, "versions": {"a": "02"}, "texts": TEXTS}),
    "in_dict": ("dict[str, ByName[bool]]", {"shop": ACCESS}),
    "in_ordered_dict": ("OrderedDict[str, Texts]", {"shop": TEXTS}),
    "in_itself": ("ByName[ByName[bool]]", {"shop": ACCESS}),
    "in_list": ("list[ByName[bool]]", [ACCESS]),
    "in_union": ("ByName[bool] | None", ACCESS),
}

#: The fields that 0.14 reads correctly from separate keys. A script may read such a key, so it must stay.
SEPARATE_FIELDS = {
    "counter": ("Counter[str]", {"a": 1}),
    "integers": ("ByName[int]", {"a": 1}),
    "positive_integers": ("ByName[Annotated[int, msgspec.Meta(gt=0)]]", {"a": 1}),
    "words": ("ByName[str]", {"a": "text"}),
    "plain_headers": ("CaseInsensitiveDict[str]", {"a": "text"}),
    "labels": ("Labels", {"a": "text"}),
    "plain_dict": ("dict[str, bool]", {"a": False}),
    "ordered_dict": ("OrderedDict[str, bool]", {"a": False}),
}


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    old = {release: unpack_source(release, tmp_path_factory.mktemp("release")) for release in ("0.14.0", "0.15.0")}
    return {**old, "new": Path(hraft.__file__).resolve().parent.parent}


class Shop:
    """An application with a settings model and a file, which each version of hraft can import and read."""

    def __init__(self, cluster, sources, folder):
        [self.node] = cluster.start(1)
        self._sources = sources
        self._folder = folder
        self._environment = cluster.environment

    def declare(self, fields):
        """Write the model and the settings file."""
        lines = [f"    {name}: {annotation}\n" for name, (annotation, _) in fields.items()]
        (self._folder / "shop.py").write_text(f"{TYPES}\n@dataclass\nclass Settings:\n{''.join(lines)}")
        self.write_file({name: value for name, (_, value) in fields.items()})

    def write_file(self, values):
        (self._folder / "settings.json").write_text(json.dumps(values))

    def import_with(self, version, *options):
        """Import the file, and return the warnings."""
        command = ["import", "settings.json", "--prefix", "web/", "--model", "shop:Settings", *options]
        return self._run(version, "-m", "hraft", *command, "--endpoints", self.node.http_address).stderr

    def read_with(self, version):
        """Return the settings that a program gets, as plain values."""
        return json.loads(self._run(version, "-c", PROGRAM, self.node.http_address).stdout)

    def _run(self, version, *arguments):
        environment = {**self._environment, "PYTHONPATH": str(self._sources[version])}
        command = [sys.executable, *arguments]
        result = subprocess.run(
            command, env=environment, cwd=self._folder, capture_output=True, text=True, timeout=PATIENCE_SECONDS
        )
        assert 0 == result.returncode, result.stderr
        return result


@pytest.fixture
def shop(cluster, sources, tmp_path_factory):
    return Shop(cluster, sources, tmp_path_factory.mktemp("shop"))


@pytest.mark.parametrize("earlier_imports", [[], ["0.14.0"], ["0.15.0"], ["0.14.0", "0.15.0"]], ids=str)
def test_each_version_reads_the_values_of_the_file(shop, sources, earlier_imports):
    fields = JSON_FIELDS | SEPARATE_FIELDS
    shop.declare(fields)
    for version in earlier_imports:
        shop.import_with(version)
    warnings = shop.import_with("new")
    for version in sources:
        settings = shop.read_with(version)
        for name, (_, value) in fields.items():
            assert value == settings[name], f"{version} misreads {name}"
    assert "0.14" not in warnings


def test_the_separate_keys_that_0_14_reads_correctly_stay(shop):
    shop.declare(SEPARATE_FIELDS)
    shop.import_with("0.14.0")
    shop.import_with("new")
    stored = {pair["key"] for pair in shop.node.ask("GET", "/v1/kv?prefix=web/").json()["kvs"]}
    assert {f"web/{name}/a" for name in SEPARATE_FIELDS} == stored


def test_0_14_misreads_a_key_that_the_file_lacks_until_it_is_pruned(shop):
    shop.declare({"access": ("ByName[bool]", {"guests": False, "robots": False})})
    shop.import_with("0.15.0")
    shop.write_file({"access": {"guests": False}})
    shop.import_with("new")
    assert {"access": {"guests": False, "robots": "false"}} == shop.read_with("0.14.0")
    shop.import_with("new", "--prune")
    assert {"access": {"guests": False}} == shop.read_with("0.14.0")


LONG_TEXT = "x" * (limits.REQUEST_BODY_BYTES // 2)


@pytest.mark.parametrize(
    "values",
    [
        pytest.param({"headers": {"version": "02", "a": LONG_TEXT, "b": LONG_TEXT}}, id="too large"),
        pytest.param({"headers/version": "02"}, id="flat names"),
        pytest.param({"headers": {"version": "02", "debug": True}}, id="rejected as JSON"),
    ],
)
def test_an_import_warns_if_a_table_that_0_14_misreads_cannot_be_stored_as_json(shop, values):
    shop.declare({"headers": ("ByName[str]", {})})
    shop.write_file(values)
    assert "a program with hraft 0.14 can misread 'web/headers/version'" in shop.import_with("new")
    assert 2 == shop.read_with("0.14.0")["headers"]["version"]
    assert "02" == shop.read_with("new")["headers"]["version"]
