"""The table of features."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from typing import Literal

from benchmarks.features import clients, libraries, programs
from benchmarks.features.programs import command, endless_command, request
from benchmarks.features.scenario import Scenario

COMMAND, HTTP, LIBRARY = "hraft command", "HTTP", "library"
ETCDCTL, GATEWAY, AETCD = "etcdctl", "etcd's JSON gateway", "aetcd"
CLIENTS = ("BlockingClient", "AsyncioClient", "TwistedClient")
#: For each interface, the interface with which a user of etcd would do the same work.
ON_ETCD = {COMMAND: ETCDCTL, ETCDCTL: ETCDCTL, HTTP: GATEWAY, GATEWAY: GATEWAY} | dict.fromkeys((*CLIENTS, AETCD), AETCD)

#: The floors, which are the counterparts of work that etcd does not offer.
PYTHON, PUT = "python -c pass", "a put over HTTP"
_DEFAULT_FLOORS = {PYTHON: command("python -c pass"), PUT: request("PUT", "/v1/kv/floor", lambda job: "v")}


@dataclass(frozen=True)
class Feature:
    """`name` has a placeholder for the size, and `scenarios` has a scenario for each interface that offers the feature."""

    name: str
    sizes: tuple[int, ...]
    scenarios: dict[str, Scenario]
    #: Whether the scenarios need as many keys as their size. Shared keys are written only once, and must not be deleted.
    keys: Literal["none", "shared", "fresh"] = "none"
    #: The name and the scenario of the floor, if the default does not fit.
    floor: tuple[str, Scenario] | None = None
    #: The interfaces whose scenarios run only on etcd.
    only_on_etcd: tuple[str, ...] = ()

    def floor_of(self, interface: str) -> str:
        """Return the name of the floor for an interface."""
        if self.floor:
            return self.floor[0]
        return PYTHON if interface in (COMMAND, ETCDCTL) else PUT

    def scenario(self, name: str) -> Scenario:
        """Return the scenario of an interface or a floor."""
        if self.floor and name == self.floor[0]:
            return self.floor[1]
        return (_DEFAULT_FLOORS | self.scenarios)[name]


def _own_clients(scenario: Scenario) -> dict[str, Scenario]:
    return dict.fromkeys(CLIENTS, scenario)


def _all_clients(scenario: Scenario) -> dict[str, Scenario]:
    return dict.fromkeys((*CLIENTS, AETCD), scenario)


def _backups(size: int) -> Iterator[Feature]:
    backup, snapshot = "hraft backup {file}", "etcdctl snapshot save {file}"
    backups = {COMMAND: command(backup), ETCDCTL: command(snapshot)}
    yield Feature(f"back up {size:,} keys", (size,), backups, "shared", only_on_etcd=(ETCDCTL,))
    restores = {
        COMMAND: command("hraft restore {file} {file}-restored", after=backup),
        ETCDCTL: command("etcdutl snapshot restore {file} --data-dir {file}-restored", after=snapshot),
    }
    yield Feature(f"restore {size:,} keys", (size,), restores, only_on_etcd=(ETCDCTL,))


def _typed_mirrors(kind: str, model: type, floor: tuple[str, Scenario]) -> Iterator[Feature]:
    for name, scenario in (("open", clients.open_mirror), ("change", clients.change_mirror)):
        scenarios = _own_clients(partial(scenario, model=model))
        yield Feature(f"{name} a mirror of {{:,}} keys with {kind}", _KEYS, scenarios, "shared", floor)


def _limiter(strategy: str) -> Feature:
    hit = partial(libraries.hit_limit, strategy=strategy)
    floor = ("limits in memory", partial(hit, uri="memory://"))
    return Feature(f"hit a rate limit, {strategy}", (1,), {LIBRARY: hit}, floor=floor)


def _import(name: str, file_format: str, parser: str, is_repeated: bool = False) -> Feature:
    content = programs.yaml_file if file_format == "yaml" else programs.json_file
    line = f"hraft import - --format {file_format} --prefix {{prefix}}"
    scenario = command(line, content, after=line if is_repeated else "")
    floor = ("Python with the parser alone", command(f"python -c {parser}", content))
    return Feature(name, (100, 3_000), {COMMAND: scenario}, floor=floor)


_BYTES = (32, 1_000_000)
_KEYS = (100, 10_000)
_JSON_PARSER = "'import json, sys; json.load(sys.stdin)'"
_YAML_PARSER = "'import sys, yaml; yaml.load(sys.stdin, yaml.CSafeLoader)'"

FEATURES = [
    # A backup contains the whole store, so backups come before the features that fill it.
    *_backups(100),
    *_backups(10_000),
    Feature(
        "put {:,} bytes",
        _BYTES,
        {
            COMMAND: command("hraft put {key} --stdin", programs.value),
            HTTP: request("PUT", "/v1/kv/{key}", programs.value),
            **_all_clients(clients.put),
            ETCDCTL: command("etcdctl put {key}", programs.value),
            GATEWAY: request("POST", "/v3/kv/put", programs.gateway_put),
        },
    ),
    Feature(
        "get {:,} bytes",
        _BYTES,
        {
            COMMAND: command("hraft get {key}", programs.value, after="hraft put {key} --stdin"),
            HTTP: request("GET", "/v1/kv/{key}", after_put=True),
            **_all_clients(clients.get),
            ETCDCTL: command("etcdctl get {key}", programs.value, after="etcdctl put {key}"),
            GATEWAY: request("POST", "/v3/kv/range", programs.gateway_get, after_put=True),
        },
    ),
    Feature(
        "list {:,} keys",
        _KEYS,
        {
            COMMAND: command("hraft ls {prefix}"),
            HTTP: request("GET", "/v1/kv?prefix={prefix}&limit={size}"),
            **_all_clients(clients.list_keys),
            ETCDCTL: command("etcdctl get --prefix {prefix}"),
            GATEWAY: request("POST", "/v3/kv/range", programs.gateway_list),
        },
        "shared",
    ),
    Feature(
        f"{clients.GETS_COUNT} gets beside lists of {{:,}} keys", (10_000,), _all_clients(clients.gets_beside_lists), "shared"
    ),
    Feature(
        "transaction of {} puts",
        (2, 128),
        {
            COMMAND: command("hraft txn", programs.transaction),
            HTTP: request("POST", "/v1/txn", programs.transaction),
            **_all_clients(clients.transaction),
            ETCDCTL: command("etcdctl txn", programs.etcdctl_transaction),
            GATEWAY: request("POST", "/v3/kv/txn", programs.gateway_transaction),
        },
    ),
    Feature(
        "increment",
        (1,),
        {
            COMMAND: command("hraft increment {key}"),
            HTTP: request("POST", "/v1/increment/{key}"),
            **_all_clients(clients.increment),
        },
    ),
    Feature(
        "put with a ttl",
        (1,),
        {
            COMMAND: command("hraft put {key} v --ttl 900"),
            HTTP: request("PUT", "/v1/kv/{key}?ttl=900", programs.value),
            **_all_clients(clients.put_with_ttl),
        },
    ),
    Feature(
        "grant a lease",
        (1,),
        {
            COMMAND: command("hraft lease grant 900"),
            HTTP: request("POST", "/v1/leases", lambda job: '{"ttl": 900}'),
            ETCDCTL: command("etcdctl lease grant 900"),
            GATEWAY: request("POST", "/v3/lease/grant", lambda job: '{"TTL": 900}'),
        },
    ),
    Feature("grant a lease, put {} keys, and revoke it", (2, 20), _all_clients(clients.lease)),
    Feature("a put reaches {} watches", (2, 50), _all_clients(clients.watch)),
    Feature("a put reaches a watch with a timeout", (1,), _all_clients(clients.watch_with_timeout), only_on_etcd=(AETCD,)),
    Feature(
        "watch {:,} past changes",
        (100, 5_000),
        {
            COMMAND: endless_command("hraft watch --prefix {prefix} --since {before}", lines_per_key=1),
            ETCDCTL: endless_command("etcdctl watch --prefix {prefix} --rev {first}", lines_per_key=3),
        },
        "fresh",
    ),
    Feature(
        "take and release a lock",
        (1,),
        {COMMAND: command("hraft lock {key} -- true"), **_all_clients(clients.lock), ETCDCTL: command("etcdctl lock {key} true")},
    ),
    Feature("take and release {} locks", (10,), _all_clients(clients.lock)),
    Feature("put with a ttl and delete, under a lock", (1,), _all_clients(clients.fenced_writes), only_on_etcd=(AETCD,)),
    Feature("list the {} holders of a semaphore", (2, 50), _all_clients(clients.list_holders), only_on_etcd=(AETCD,)),
    Feature("{} clients take one lock in turn", (2, 10), _all_clients(clients.contended_lock)),
    Feature("{} clients try to run one job", (2, 10), _all_clients(clients.contended_job), only_on_etcd=(AETCD,)),
    Feature(
        "run a job once",
        (1,),
        {
            COMMAND: command("hraft once {key} --period 1 -- true"),
            **_all_clients(clients.run_job),
            ETCDCTL: command("etcdctl lock {key} true"),
        },
        only_on_etcd=(ETCDCTL, AETCD),
    ),
    Feature(
        "win an election and resign",
        (1,),
        {
            COMMAND: endless_command("hraft elect {key} candidate", lines_per_key=1),
            **_all_clients(clients.elect),
            ETCDCTL: endless_command("etcdctl elect {key} candidate", lines_per_key=2),
        },
        only_on_etcd=(AETCD,),
    ),
    Feature("open a plain mirror of {:,} keys", _KEYS, _all_clients(clients.open_mirror), "shared"),
    Feature("change a plain mirror of {:,} keys", _KEYS, _all_clients(clients.change_mirror), "shared"),
    Feature(
        "open a mirror of {:,} keys with a cache file",
        _KEYS,
        _own_clients(clients.open_cached_mirror) | {AETCD: clients.open_mirror},
        "shared",
        only_on_etcd=(AETCD,),
    ),
    *_typed_mirrors("a dataclass", clients.DataclassSettings, ("msgspec alone", libraries.msgspec_alone)),
    *_typed_mirrors("a pydantic model", clients.PydanticSettings, ("pydantic alone", libraries.pydantic_alone)),
    Feature(
        "check a flag that lists {:,} users",
        (10, 1_000),
        {LIBRARY: libraries.check_flag},
        floor=("flagd's core", libraries.flagd_alone),
    ),
    _limiter("fixed-window"),
    _limiter("sliding-window-counter"),
    Feature(
        "Celery beat sends one of {:,} tasks",
        (10, 1_000),
        {LIBRARY: libraries.send_task},
        floor=("Celery's own scheduler", partial(libraries.send_task, module="celery.beat", name="PersistentScheduler")),
    ),
    _import("import {:,} new keys from JSON", "json", _JSON_PARSER),
    _import("import {:,} unchanged keys from YAML", "yaml", _YAML_PARSER, is_repeated=True),
    Feature(
        "export {:,} keys",
        _KEYS,
        {COMMAND: command("hraft export --prefix {prefix}"), ETCDCTL: command("etcdctl get -w json --prefix {prefix}")},
        "shared",
    ),
    Feature(
        "delete {} named keys",
        (2, 128),
        {COMMAND: command("hraft del KEYS"), ETCDCTL: command("etcdctl txn", programs.etcdctl_deletions)},
        "fresh",
    ),
    Feature(
        "delete a prefix with {:,} keys",
        (100, 5_000),
        {COMMAND: command("hraft del --prefix {prefix}"), ETCDCTL: command("etcdctl del --prefix {prefix}")},
        "fresh",
    ),
    Feature(
        "history of {:,} keys",
        (100, 5_000),
        {COMMAND: command("hraft history --prefix {prefix}"), HTTP: request("GET", "/v1/history?prefix={prefix}")},
        "fresh",
    ),
    Feature(
        "status",
        (1,),
        {
            COMMAND: command("hraft status"),
            HTTP: request("GET", "/v1/status"),
            **_all_clients(clients.status),
            ETCDCTL: command("etcdctl endpoint status --cluster"),
            GATEWAY: request("POST", "/v3/maintenance/status", lambda job: "{}"),
        },
    ),
]


@dataclass(frozen=True)
class Work:
    """A feature at one size, with the interfaces to time on hraft."""

    feature: Feature
    size: int
    interfaces: list[str]

    @property
    def name(self) -> str:
        return self.feature.name.format(self.size)


def select(pattern: str) -> list[Work]:
    """Return the work whose rows match a regular expression."""
    try:
        re.compile(pattern)
        # A match must not begin inside a word, or "lock" would select each row of BlockingClient.
        matches = re.compile(rf"(?<![^\W_])(?:{pattern})").search
    except re.PatternError as error:
        raise SystemExit(f"--only: {pattern!r} is not a regular expression: {error}") from None
    selected = []
    for feature in FEATURES:
        offered = [name for name in feature.scenarios if name not in feature.only_on_etcd]
        for size in feature.sizes:
            if interfaces := [name for name in offered if matches(f"{feature.name.format(size)}, {name}")]:
                selected.append(Work(feature, size, interfaces))
    if not selected:
        raise SystemExit(f"--only: no row matches {pattern!r}; rows have names such as 'list 100 keys, BlockingClient'")
    return selected
