"""Finds the keys of locks, elections and jobs below the prefix of a mirror. They are not settings, so no model gets them.

Otherwise, a lock named `web/maintenance` would give the field `maintenance` a table, which a lenient validator takes for true.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from hraft.client.checkpoints import is_checkpoint
from hraft.client.mirrors.settings.documents import Document, Knowledge, Values
from hraft.client.mirrors.settings.paths import folders_of


class CoordinationKeys(NamedTuple):
    """Names of keys, without the prefix."""

    #: The keys that the model must not get.
    omitted: set[str]
    #: The keys that look like the checkpoint of a job, but are read as an entry of a mapping.
    checkpoints_in_mappings: set[str]


def coordination_keys(
    model: Any, knowledge: Knowledge, prefix: str, values: Values, leases: Mapping[str, int]
) -> CoordinationKeys:
    """Classify the keys of a mirror. `leases` has the lease of each key that has one."""
    omitted, candidates = set(), {}
    for name, lease in leases.items():
        last = (prefix + name).rpartition("/")[2]
        if last in (f"lock-{lease:016x}", f"leader-{lease:016x}"):
            omitted.add(name)
        elif last == f"{lease:x}":
            # etcd clients use this name for a lock, without a value. With a value, the key can be a candidate in an etcd
            # election, or the address that a service has registered.
            if values[name]:
                candidates[name] = values[name]
            else:
                omitted.add(name)
    checkpoints = {
        name: values[name]
        for name in values
        if (name.endswith("once") or "runs/" in name)
        and name not in leases
        and is_checkpoint((prefix + name).encode("utf-8", "surrogateescape"), values[name])
    }
    in_mappings = set()
    if candidates or checkpoints:
        # A declared field can have the same name as one of these keys. A document of these keys alone shows that.
        document = Document(knowledge, (), {})
        with suppress(Exception):  # A default factory of the program has failed. The conversion reports that.
            document.read(model, candidates | checkpoints)
        omitted |= candidates.keys() - document.used
        for name in checkpoints:
            folder = folders_of(name)[0]
            entries = None if folder in document.models else document.mappings.get(folder)
            if name not in document.used or name in document.used_as_extra:
                omitted.add(name)
            elif entries is not None and entries.takes_plain_values:
                in_mappings.add(name)
            elif folder not in document.models:
                omitted.add(name)
    return CoordinationKeys(omitted, in_mappings)
