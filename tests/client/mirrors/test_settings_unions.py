"""Which model of a union a mirror builds."""

from datetime import timedelta
from decimal import Decimal
from typing import Annotated, Literal, TypeVar

import msgspec
import pytest
from pydantic import AfterValidator, AliasPath, BaseModel, Field, RootModel, create_model

from hraft import InvalidSettings
from hraft.client.mirrors.settings import SettingsReader

T = TypeVar("T")
Mode = Literal["ro", "rw"]


class Disk(BaseModel):
    kind: Literal["disk"] = "disk"
    path: str = "/"
    mode: Mode = "rw"


class Bucket(BaseModel):
    kind: Literal["bucket"] = "bucket"
    name: str = ""
    mode: Mode = "rw"


class DiskStruct[T](msgspec.Struct, tag=True):
    size: T | None = None
    mode: Mode = "rw"


class BucketStruct(msgspec.Struct, tag=True, frozen=True):
    name: str = ""
    mode: Mode = "rw"


class StructSettings(msgspec.Struct):
    storage: DiskStruct[int] | BucketStruct = BucketStruct("mine")


class Remote(BaseModel):
    port: int = Field(1, validation_alias=AliasPath("server", "port"))
    timeout: timedelta = Field(timedelta(0), validation_alias=AliasPath("server", "timeout"))


class Local(BaseModel):
    path: str = "/"


def reader_of(annotation, default):
    return SettingsReader(create_model("Settings", storage=(annotation, default)), "")


@pytest.mark.parametrize("default", [Field(discriminator="kind"), Bucket()])
def test_the_tag_switches_the_model_although_a_key_of_the_other_is_left(default):
    reader = reader_of(Disk | Bucket, default)
    assert Disk() == reader.read({"storage/kind": b"disk", "storage/name": b"old"}, []).storage
    assert "ignores 'storage/name'" in reader.warnings[0]


def test_a_shared_field_with_choices_is_no_tag():
    keys = {"storage/mode": b"ro"}
    assert Bucket(name="mine", mode="ro") == reader_of(Disk | Bucket, Bucket(name="mine")).read(keys, []).storage
    assert BucketStruct("mine", "ro") == SettingsReader(StructSettings, "").read(keys, []).storage


def test_a_generic_struct_needs_its_tag_to_replace_the_default():
    error = SettingsReader(StructSettings, "").read({"storage/size": b"5"}, [])
    assert isinstance(error, InvalidSettings)
    assert ("storage/type",) == error.keys


def test_an_alias_path_is_read_in_a_union_without_a_tag():
    remote = create_model("Remote", host=(str, Field("default", validation_alias=AliasPath("server", "host"))))
    local = create_model("Local", path=(str, ...))
    assert "a" == reader_of(local | remote, ...).read({"storage/server/host": b"a"}, []).storage.host


def test_a_duration_at_an_alias_path_does_not_select_the_other_model():
    settings = reader_of(Remote | Local, ...).read({"storage/server/timeout": b"30"}, [])
    assert Remote(server={"timeout": 30}) == settings.storage


@pytest.mark.parametrize("keys", [{"storage/server/port": b"many"}, {"storage": b'{"server": {"port": "many"}}'}])
def test_a_wrong_value_at_an_alias_path_does_not_select_the_other_model(keys):
    error = reader_of(Remote | Local, ...).read(keys, [])
    assert isinstance(error, InvalidSettings)
    assert tuple(keys) == error.keys


def test_an_alias_path_is_not_dropped_if_the_chosen_model_keeps_its_whole_table():
    with_table = create_model("WithTable", server=(dict[str, str], ...))
    settings = reader_of(Remote | with_table, ...).read({"storage/server/port": b"many"}, [])
    assert {"port": "many"} == settings.storage.server


def test_a_table_is_not_dropped_for_a_model_with_an_alias_path_into_it():
    server = create_model("Server", wait=(timedelta, timedelta(0)), size=(int, 1))
    reader = reader_of(Remote | create_model("WithTable", server=(server, server())), ...)
    assert server(wait=30) == reader.read({"storage/server/wait": b"30"}, []).storage.server
    assert ("storage/server/size",) == reader.read({"storage/server/size": b"many"}, []).keys


def test_an_extra_value_is_logged_if_only_the_other_model_would_keep_it():
    with_extras = create_model("WithExtras", __config__={"extra": "allow"}, size=(int, ...))
    reader = reader_of(with_extras | create_model("Plain", path=(str, "/")), ...)
    assert "a" == reader.read({"storage/path": b"a", "storage/typo": b"b"}, []).storage.path
    assert "ignores 'storage/typo'" in reader.warnings[0]


def holding(annotation):
    return create_model("Holder", db=(annotation, ...))


@pytest.mark.parametrize(
    ("annotation", "folder"),
    [(Local | dict[str, int], "storage/"), (holding(Local) | holding(dict[str, int]), "storage/db/")],
)
def test_an_unknown_key_is_logged_if_only_the_mapping_of_a_union_would_keep_it(annotation, folder):
    reader = reader_of(annotation, ...)
    assert "path='a'" in repr(reader.read({f"{folder}path": b"a", f"{folder}typo": b"b"}, []))
    assert f"ignores '{folder}typo'" in reader.warnings[0]


def test_a_duration_in_a_mapping_does_not_select_the_model_beside_it():
    reader = reader_of(Local | dict[str, timedelta], ...)
    assert {"logs": timedelta(minutes=5)} == reader.read({"storage/logs": b"5m"}, []).storage
    assert [] == reader.warnings


def test_the_entries_of_a_mapping_are_not_logged_if_the_model_around_it_is_chosen():
    with_model = create_model("WithModel", db=(Local, ...), needed=(int, ...))
    reader = reader_of(with_model | holding(dict[str, Decimal]), ...)
    assert {"a": Decimal(1)} == reader.read({"storage/db/a": b"1"}, []).storage.db
    assert [] == reader.warnings


def test_an_extra_value_is_logged_if_the_model_around_it_rules_out_the_model_that_would_keep_it():
    with_extras = create_model("WithExtras", __config__={"extra": "allow"}, path=(str, "/"))
    unfit = create_model("Unfit", db=(with_extras, ...), needed=(int, ...))
    reader = reader_of(unfit | holding(Local), ...)
    assert Local(path="a") == reader.read({"storage/db/path": b"a", "storage/db/typo": b"b"}, []).storage.db
    assert "ignores 'storage/db/typo'" in reader.warnings[0]


def test_a_key_is_refused_if_the_model_around_it_rules_out_the_model_that_would_keep_it():
    unfit = create_model("Unfit", db=(Bucket, ...), needed=(int, ...))
    error = reader_of(unfit | holding(Local), ...).read({"storage/db/name": b"a"}, [])
    assert isinstance(error, InvalidSettings)


def test_a_key_inside_a_root_model_is_refused_if_the_model_around_it_rules_out_the_model_that_would_keep_it():
    unfit = create_model("Unfit", db=(dict[str, Bucket], ...), needed=(int, ...))
    error = reader_of(unfit | holding(RootModel[dict[str, Local]]), ...).read({"storage/db/eu/name": b"a"}, [])
    assert isinstance(error, InvalidSettings)


def test_an_extra_value_inside_a_root_model_is_logged_if_only_the_other_model_would_keep_it():
    with_extras = create_model("WithExtras", __config__={"extra": "allow"}, path=(str, "/"))
    unfit = create_model("Unfit", db=(dict[str, with_extras], ...), needed=(int, ...))
    reader = reader_of(unfit | holding(RootModel[dict[str, Local]]), ...)
    settings = reader.read({"storage/db/eu/path": b"a", "storage/db/eu/typo": b"b"}, [])
    assert {"eu": Local(path="a")} == settings.storage.db.root
    assert "ignores 'storage/db/eu/typo'" in reader.warnings[0]


def test_an_extra_value_does_not_lose_its_spaces_to_the_field_of_another_model():
    with_extras = create_model("WithExtras", __config__={"extra": "allow"})
    reader = reader_of(with_extras | create_model("WithList", hosts=(list[str], [])), ...)
    assert with_extras(hosts="a") == reader.read({"storage/hosts": b"a"}, []).storage
    assert ("storage/hosts",) == reader.read({"storage/hosts": b" a"}, []).keys


@pytest.mark.parametrize("other", ["area", "zone"])
def test_an_entry_of_a_mapping_keeps_a_key_that_is_also_an_alias_path_of_the_model_beside_it(other):
    with_path = create_model("WithPath", path=(str, Field(validation_alias=AliasPath("eu", "path"))), needed=(int, ...))
    site = create_model("Site", path=(str, "/"), **{other: (str, "")})
    settings = reader_of(with_path | dict[str, site], ...).read({"storage/eu/path": b"a", f"storage/eu/{other}": b"b"}, [])
    assert {"eu": site(path="a", **{other: "b"})} == settings.storage


def test_a_validator_can_reorder_a_list_of_unions():
    first, second = holding(Local), holding(Bucket)
    reader = reader_of(Annotated[list[first | second], AfterValidator(lambda items: items[::-1])], ...)
    settings = reader.read({"storage": b'[{"db": {"path": "a"}}, {"db": {"name": "b"}}]'}, [])
    assert [second(db=Bucket(name="b")), first(db=Local(path="a"))] == settings.storage


def test_a_validator_can_convert_one_model_of_a_union_into_the_other():
    upgraded = AfterValidator(lambda old: Bucket(name=old.path) if isinstance(old, Local) else old)
    assert Bucket(name="a") == reader_of(Annotated[Local | Bucket, upgraded], ...).read({"storage/path": b"a"}, []).storage
