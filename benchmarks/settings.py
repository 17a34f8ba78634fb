"""`python -m benchmarks settings`: what a model and a cache cost a program that mirrors many keys."""

from __future__ import annotations

import argparse
import statistics
import time
from pathlib import Path
from typing import Any

import pydantic

from hraft import BlockingClient, Put, limits
from tests.support.processes import ProcessCluster


class Tenant(pydantic.BaseModel, extra="forbid"):
    host: str = ""
    port: int = 5432


class Settings(pydantic.BaseModel):
    tenants: dict[str, Tenant]


def settings(cluster: ProcessCluster, arguments: argparse.Namespace) -> None:
    """Measure the CPU time of the program for the start of a mirror, and for one change."""
    with BlockingClient(cluster.start(1)[0].http_address) as client:
        cache = str(Path(cluster.nodes[0].directory).parent / "cache")
        for count in (1_000, 10_000, 50_000):
            for prefix, names in ((f"{count}/", ["host"]), (f"{count}-unknown/", ["host", "prot"])):
                puts = [Put(f"{prefix}tenants/{number}/{name}", "a" * 30) for number in range(count) for name in names]
                for start in range(0, len(puts), limits.TRANSACTION_OPERATIONS_COUNT):
                    client.txn([], puts[start : start + limits.TRANSACTION_OPERATIONS_COUNT])
            kinds: dict[str, tuple[str, dict[str, Any]]] = {
                "no model": (f"{count}/", {}),
                "a cache": (f"{count}/", {"cache": cache}),
                "a model": (f"{count}/", {"model": Settings}),
                "a model and as many unknown keys": (f"{count}-unknown/", {"model": Settings}),
            }
            rounds = [{kind: _measure(client, *each) for kind, each in kinds.items()} for _ in range(arguments.rounds)]
            for kind in kinds:
                start_ms, change_ms = (statistics.median(each[kind][part] for each in rounds) for part in (0, 1))
                print(f"{count:,} entries, {kind}: start {start_ms:.0f} ms, a change {change_ms:.0f} ms", flush=True)


def _measure(client: BlockingClient, prefix: str, options: dict[str, Any]) -> tuple[float, float]:
    began = time.process_time()
    with client.mirror(prefix, **options) as mirror:
        time.sleep(1.2 if "cache" in options else 0)  # For the first write of the cache.
        started = time.process_time()
        revision = client.put(f"{prefix}tenants/0/host", str(started)).revision
        while mirror.revision < revision:
            time.sleep(0.01)
        time.sleep(1.2 if "cache" in options else 0)
        return 1000 * (started - began), 1000 * (time.process_time() - started)
