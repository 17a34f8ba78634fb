"""Each public method and argument of the client is used by a simulated program, or has a reason here.

Only calls that the programs make themselves count, and only arguments that differ from their defaults.
"""

import inspect
import os
from fnmatch import fnmatchcase
from typing import get_args

import msgspec
import pytest

import hraft
from hraft.client.client import Client, JobRun
from hraft.client.transactions import Comparison, Operation, Relation, Target
from hraft.simulation.hosting.client_driver import SimulatedClient
from tests.worlds import clients
from tests.worlds.clients.plan import JOB_KINDS, PROGRAMS_COUNT, Job, Plan
from tests.worlds.clients.run import run

pytestmark = pytest.mark.integration

REASONS = {
    "Client.*_member*": "the members of these worlds are fixed; the worlds without clients change them",
    "*(all_keys)": "it would delete the locks of all programs, so that no holder could be judged",
    "Mirror.get*": "`Mapping` builds it on `__getitem__`",
}
CLASSES = (
    *(Client, hraft.Lease, hraft.Lock, hraft.LeaderElection, inspect.getmodule(hraft.LeaderElection).Observation, JobRun),
    *(hraft.Watch, hraft.Mirror, hraft.TypedMirror, hraft.Fence),
)
SPECIAL_METHODS = ("__aenter__", "__anext__", "__getitem__", "__iter__", "__len__")
PROGRAMS = os.path.dirname(clients.__file__)
#: The test ends as soon as everything is used.
WORLDS_COUNT = 16


def names_in(value):
    """Yield what the operations and comparisons in an argument use."""
    if isinstance(value, list | tuple):
        for each in value:
            yield from names_in(each)
    elif isinstance(value, Comparison):
        yield from (f"Compare.{value.target}", f"Compare {value.relation}", *["Compare(is_prefix)"] * value.is_prefix)
    elif isinstance(value, Operation):
        for field in FIELDS[type(value)]:
            if differs(given := getattr(value, field.name), field.default):
                yield f"{type(value).__name__}({field.name})"
                yield from names_in(given)


FIELDS = {kind: msgspec.structs.fields(kind) for kind in get_args(Operation)}


def differs(value, default):
    return value != default and value != []


def recording(title, function, unused, signature=None):
    """Add a method and its arguments to `unused`. Return a replacement that removes them."""
    signature = signature or inspect.signature(function)
    defaults = {name: each.default for name, each in signature.parameters.items() if name != "self"}
    unused.update([title, *(f"{title}({name})" for name in defaults)])

    def record(*arguments, **options):
        if inspect.currentframe().f_back.f_code.co_filename.startswith(PROGRAMS):
            unused.discard(title)
            for name, value in signature.bind(*arguments, **options).arguments.items():
                if name in defaults and differs(value, defaults[name]):
                    unused.difference_update([f"{title}({name})", *names_in(value)])
        return function(*arguments, **options)

    return record


def watch_public_names(monkeypatch):
    """Return the set of all names. Each disappears from it when a program uses it."""
    unused = {f"{kind.__name__}({field.name})" for kind, fields in FIELDS.items() for field in fields}
    unused.update(f"Compare.{target}" for target in get_args(Target))
    unused.update(["Compare(is_prefix)", *(f"Compare {relation}" for relation in get_args(Relation))])
    constructor = recording("Client", SimulatedClient.__init__, unused, inspect.signature(Client.__init__))
    monkeypatch.setattr(SimulatedClient, "__init__", constructor)
    for kind in CLASSES:
        for name in [each for each in dir(kind) if not each.startswith("_") or each in SPECIAL_METHODS]:
            found, title = inspect.getattr_static(kind, name), f"{kind.__name__}.{name}"
            if inspect.isfunction(found):
                monkeypatch.setattr(kind, name, recording(title, found, unused))
            elif type(found) is property:
                monkeypatch.setattr(kind, name, property(recording(title, found.fget, unused)))
    return unused


def test_the_programs_use_each_method_and_argument(monkeypatch):
    unused = watch_public_names(monkeypatch)
    excused = {pattern: {name for name in unused if fnmatchcase(name, pattern)} for pattern in REASONS}
    jobs = tuple(Job(place % PROGRAMS_COUNT, kind) for place, kind in enumerate(JOB_KINDS))

    for seed in range(WORLDS_COUNT):
        result = run(Plan(seed, 1, "all", (), jobs))
        assert result.rule == "", f"{result.last_events}\n{result.detail}"
        if not (missing := sorted(unused.difference(*excused.values()))):
            break

    assert not missing, f"no program in tests/worlds/clients uses these {len(missing)}: {', '.join(missing)}"
    assert [pattern for pattern, names in excused.items() if not names or names - unused] == [], "these reasons are obsolete"
