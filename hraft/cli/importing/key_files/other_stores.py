"""Reads the output of `consul kv export` and `etcdctl get -w json`, and writes the etcd format.

If every value in etcdctl's output is empty, it may have come from `--keys-only`, so the import refuses to let it overwrite a
non-empty value.

These exports contain complete keys, so `--prefix` would double their prefix. If that would delete the original keys, `--prune`
refuses the file and prints a `jq` command that removes the prefix. It also refuses etcdctl output that `--limit` has cut short.
"""

from collections.abc import Iterator
from typing import Any

import msgspec

from hraft.cli.importing.key_files.entries import ConsulValue, Entry, EtcdValue, Incomplete, Omitted
from hraft.cli.printing import Warn, counted, quoted


class _ConsulPair(msgspec.Struct, frozen=True):
    key: str
    value: bytes
    #: This field has no default, so that another JSON list of keys and values is not mistaken for a Consul export, whose values
    #: are decoded as base64.
    flags: int


class _EtcdPair(msgspec.Struct, frozen=True):
    key: bytes
    value: bytes = b""
    lease: int = 0


class _EtcdRange(msgspec.Struct, frozen=True):
    kvs: tuple[_EtcdPair, ...] = ()
    count: int = 0


def read_consul(found: list[Any], warn: Warn) -> Iterator[Entry]:
    """Read the list that Consul exports. Raises ValueError."""
    try:
        pairs = msgspec.json.decode(msgspec.json.encode(found), type=list[_ConsulPair])
    except msgspec.MsgspecError as error:
        raise ValueError(
            f'the list is not that of `consul kv export` ({error}); write an object, such as {{"colour": "blue"}}'
        ) from error
    if not pairs:
        warn("the list is empty; check the prefix of the export, and whether CONSUL_HTTP_TOKEN may read its keys")
    if flagged := [pair.key for pair in pairs if pair.flags]:
        warn(f"the flags of {counted(len(flagged), 'key')} are left out, such as those of {quoted(flagged[0])}")
    for number, pair in enumerate(pairs, 1):
        yield pair.key.encode(), ConsulValue(pair.value), f"item {number}"


def advice_for_listing(found: object) -> str | None:
    """Return advice for the user if `found` looks like a backup, an hraft key listing or an etcd 2 response; otherwise None.

    The keys that these formats describe cannot be imported. A real export with text in a key named `index` or `mod_revision` is
    not mistaken for them, because an export writes text as a JSON string, and never as a number.
    """
    if not isinstance(found, dict) or any(isinstance(found.get(name), str) for name in ("index", "mod_revision")):
        return None
    if {"format", "cluster_id", "index"} <= found.keys():
        return "it looks like a backup; import the output of `hraft export --from-backup FILE`"
    is_record = "mod_revision" in found and ("key" in found or "key_base64" in found)
    if is_record or (isinstance(found.get("kvs"), list) and "revision" in found):
        return "it looks like a listing of hraft's keys; import the output of `hraft export`"
    if "action" in found and isinstance(found.get("node"), dict) and found["node"].keys() & {"nodes", "dir", "modifiedIndex"}:
        return 'it looks like a response of etcd 2; convert it to an object, such as {"colour": "blue"}'
    return None


def is_of_etcd(found: dict[str, Any]) -> bool:
    """Return whether a JSON object is a response of etcd."""
    return isinstance(found.get("header"), dict) and {"cluster_id", "revision"} <= found["header"].keys()


def etcd_in_parts(pairs: dict[bytes, bytes]) -> Iterator[str]:
    """Yield the keys in etcd's JSON format, one chunk per key. This format can hold binary keys, and `read_etcd` reads it."""
    yield f'{{"header": {{"cluster_id": 0, "revision": 0}}, "count": {len(pairs)}, "kvs": ['
    separator = ""
    for key, value in pairs.items():
        yield f"{separator}\n  {msgspec.json.encode({'key': key, 'value': value}).decode()}"
        separator = ","
    yield "\n]}\n"


def read_etcd(text: str, warn: Warn) -> Iterator[Entry]:
    """Yield the keys of an etcd range response in JSON, except for the keys with a lease. Raises ValueError."""
    try:
        found = msgspec.json.decode(text, type=_EtcdRange, strict=False)  # etcd's JSON gateway writes numbers as strings.
    except msgspec.MsgspecError as error:
        raise ValueError(f"it is not the output of `etcdctl get -w json`: {error}") from error
    if found.count and not found.kvs:
        raise ValueError("it has no keys; run `etcdctl get` without --count-only")
    has_values = any(pair.value for pair in found.kvs)
    # etcd omits empty values from its JSON, so keys with empty values look the same as the output of `--keys-only`.
    if found.kvs and not has_values:
        warn("all values are empty; if they should not be, run `etcdctl get` without --keys-only, and import that")
    if found.count > len(found.kvs):
        warn(Incomplete(f"it has only {len(found.kvs)} of {found.count} keys; run `etcdctl get` without --limit to get all"))
    if expiring := [pair.key for pair in found.kvs if pair.lease]:
        keys = counted(len(expiring), "key")
        warn(f"{keys} with a lease will be left out, such as {quoted(expiring[0])}; `hraft import-etcd` copies such keys")
    for number, pair in enumerate(found.kvs, 1):
        if not pair.lease:
            yield pair.key, EtcdValue(pair.value) if has_values else Omitted(), f"item {number}"
