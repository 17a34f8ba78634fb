"""The scenarios of hraft's plugins for other libraries, and the floors that those libraries have without hraft."""

import json
from collections.abc import AsyncGenerator
from contextlib import closing
from functools import partial
from importlib import import_module
from typing import Any

import celery
import limits
import msgspec
from openfeature.contrib.tools.flagd.core import FlagdCore
from openfeature.evaluation_context import EvaluationContext

from benchmarks.client_calls import VALUE
from benchmarks.features.clients import DataclassSettings, PydanticSettings
from benchmarks.features.scenario import Call, Job
from hraft import BlockingClient

_USER = EvaluationContext("7", {"email": "user@example.org"})


def _entries(job: Job) -> dict[str, dict[str, str]]:
    return {"entries": dict.fromkeys(job.keys, VALUE.decode())}


async def pydantic_alone(job: Job) -> AsyncGenerator[Call]:
    yield partial(PydanticSettings.model_validate, _entries(job))


async def msgspec_alone(job: Job) -> AsyncGenerator[Call]:
    yield partial(msgspec.convert, _entries(job), DataclassSettings, strict=False)


def _flag(job: Job) -> dict[str, Any]:
    emails = [f"{number}@example.com" for number in range(job.size)]
    targeting = {"if": [{"in": [{"var": "email"}, emails]}, "on", "off"]}
    return {"state": "ENABLED", "variants": {"on": True, "off": False}, "defaultVariant": "off", "targeting": targeting}


async def check_flag(job: Job) -> AsyncGenerator[Call]:
    with BlockingClient(job.address) as client:
        client.put(f"{job.prefix}flag", json.dumps(_flag(job)))
        provider = import_module("hraft.contrib.openfeature").HraftProvider(client, job.prefix)
        provider.initialize(EvaluationContext())
        call = partial(provider.resolve_boolean_details, "flag", True, _USER)
        assert call().variant == "off"
        yield call
        provider.shutdown()


async def flagd_alone(job: Job) -> AsyncGenerator[Call]:
    core = FlagdCore()
    core.set_flags(json.dumps({"flags": {"flag": _flag(job)}}))
    yield partial(core.resolve_boolean_value, "flag", True, _USER)


async def hit_limit(job: Job, strategy: str, uri: str = "hraft://{address}") -> AsyncGenerator[Call]:
    import_module("hraft.contrib.limits")  # This registers the scheme.
    storage: Any = limits.storage.storage_from_string(uri.format(address=job.address))
    limiter = limits.strategies.STRATEGIES[strategy](storage)
    yield partial(limiter.hit, limits.parse("1000000/hour"), job.prefix)


async def send_task(job: Job, module: str = "hraft.contrib.celery", name: str = "Scheduler") -> AsyncGenerator[Call]:
    """Let Celery beat send one task, from a schedule whose entries are always due."""
    with celery.Celery("benchmark", broker="memory://") as app:
        app.conf.hraft_beat_prefix = job.prefix
        app.conf.beat_schedule = {f"entry-{number}": {"task": "task", "schedule": 1e-6} for number in range(job.size)}
        scheduler = getattr(import_module(module), name)(app, schedule_filename=f"schedule-{job.size}")
        with closing(scheduler):
            while not any(entry.total_run_count for entry in scheduler.schedule.values()):
                scheduler.tick()
            yield scheduler.tick
