"""Each recipe of the manual for exclusive work runs in two processes, and the two stretches of work never overlap.

The oracle is the work itself, and not the holder of the lock, because work can outlive its lock: see exclusive_work.py.
"""

import os
import re
import shutil
import signal
from pathlib import Path

import pytest

from tests.support.client_examples import examples
from tests.support.processes import wait_until
from tests.support.programs import Program
from tests.support.requirements import needs_library, needs_linux, needs_program
from tests.system.exclusive_work_cases import (
    CANCELLATION,
    EXAMPLES,
    GROUP_SIGKILL,
    KILLING_TRIGGERS,
    MISTAKES,
    RECIPES,
    SCRAPY_PROJECT,
    SECOND_RUN,
    SIGINT,
    SIGKILL,
    SIGTERM,
)

pytestmark = [pytest.mark.long, needs_linux]


class Worker(Program):
    """The program of a recipe in one of the two roles."""

    def __init__(self, cluster, role):
        self.folder = cluster.folder
        cluster.environment["ROLE"] = role
        super().__init__(cluster, role, "recipe")

    def has(self, event):
        return (self.folder / f"{self.name}.{event}").exists()

    def has_exited(self):
        return self.process.poll() is not None

    def let_work_end(self):
        (self.folder / f"{self.name}.may-end").touch()

    def wait_for(self, event):
        wait_until(lambda: self.has(event) or self.has_exited(), f"the {self.name} program reports {event!r}")
        assert self.has(event), self.log()

    def interrupt(self, trigger):
        """Cause the trigger. The program itself causes those of time limits."""
        if trigger == CANCELLATION:
            self.process.send_signal(signal.SIGUSR1)
        elif trigger == SIGINT:
            os.killpg(self.process.pid, signal.SIGINT)  # as Ctrl-C does
        elif trigger == SIGTERM:
            self.process.terminate()
        elif trigger == SIGKILL:
            self.process.kill()
        elif trigger == GROUP_SIGKILL:
            os.killpg(self.process.pid, signal.SIGKILL)


class Holder:
    """Observes the client that holds the lock for which the second program waits."""

    def __init__(self, node, second):
        self.node = node
        self.second = second
        self.remaining_seconds = {}

    def lease(self):
        """Return the holder's lease, or None if the second program is not waiting."""
        pairs = self.node.ask("GET", "/v1/kv?prefix=").json()["kvs"]
        queues = {}
        for pair in sorted(pairs, key=lambda pair: pair["create_revision"]):
            if pair["lease"]:
                name = pair["key"].rpartition("/")[0]
                queues.setdefault(name, []).append(pair["lease"])
        for leases in queues.values():
            if len(leases) > 1 or self.second.has("skipped"):
                return leases[0]
        return None

    def has_renewed(self):
        """Return whether the holder has renewed its lease since an earlier call, while the second program was waiting."""
        lease = self.lease()
        if lease is None:
            return False
        remaining = self.node.ask("GET", f"/v1/leases/{lease}").json().get("remaining", 0)
        earlier = self.remaining_seconds.get(lease, remaining)
        self.remaining_seconds[lease] = remaining
        return remaining > earlier


def harm_of(cluster, recipe, trigger):
    """Run the recipe twice, with the trigger during the first program's work. Return the harmful events."""
    [node] = cluster.start(1, "--inmem")
    shutil.copy(Path(__file__).with_name("exclusive_work.py"), cluster.folder)
    for name, text in {**SCRAPY_PROJECT, "recipe.py": recipe.source}.items():
        (cluster.folder / name).write_text(text)

    with Worker(cluster, "first") as first:
        first.wait_for("began")
        with Worker(cluster, "second") as second:
            second.let_work_end()
            holder = Holder(node, second)
            wait_until(lambda: holder.lease() or second.has("began"), "the second program waits or works")
            if trigger in (CANCELLATION, SIGINT, SIGTERM, SIGKILL, GROUP_SIGKILL):
                assert not first.has("reacted"), first.log()
                assert not first.has("ended"), first.log()
                assert not first.has_exited(), first.log()
                first.interrupt(trigger)
            is_deferred = trigger == SIGTERM and recipe.defers_sigterm
            if trigger in KILLING_TRIGGERS:
                second.wait_for("began")  # The first program's work does not end by itself, so it has to be stopped.
            elif trigger != SECOND_RUN and not is_deferred:
                wait_until(lambda: first.has("reacted") or first.has_exited(), "the first program reacts or exits")

            # A lock that is released or no longer renewed lets the second program in. Only a renewal shows that it is kept.
            wait_until(lambda: second.has("began") or holder.has_renewed(), "the second program works, or the lock is kept")
            first.let_work_end()
            if trigger not in KILLING_TRIGGERS:
                wait_until(lambda: first.has("ended") or first.has_exited(), "the first program's work ends")
            if trigger == SECOND_RUN and recipe.is_endless:
                first.interrupt(SIGINT)
            second.wait_for("ended")
    return [event for event in ("overlapped", "lost-output") if first.has(event) or second.has(event)]


def cases(recipes):
    found = []
    for name, recipe in recipes.items():
        marks = [*map(needs_library, recipe.libraries), *map(needs_program, recipe.programs)]
        found += [pytest.param(recipe, trigger, marks=marks, id=f"{name}, {trigger}") for trigger in recipe.triggers]
    return found


@pytest.mark.parametrize(("recipe", "trigger"), cases(RECIPES))
def test_the_work_of_two_processes_never_overlaps(cluster, recipe, trigger):
    assert [] == harm_of(cluster, recipe, trigger)


@pytest.mark.parametrize(("recipe", "trigger"), cases(MISTAKES))
def test_work_outside_its_lock_is_detected(cluster, recipe, trigger):
    assert ["overlapped", "lost-output"] == harm_of(cluster, recipe, trigger)


@pytest.mark.parametrize(
    "page", ["use/locks.md", "use/elections.md", "use/jobs.md", "integrate/libraries.md", "integrate/application-servers.md"]
)
def test_each_example_with_exclusive_work_has_a_case(page):
    exclusive = [source for source in examples(page) if re.search(r"\.(lock|once|elect)\(", source)]
    assert [] == [source for source in exclusive if source not in EXAMPLES]
