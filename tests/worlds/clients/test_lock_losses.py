"""The client simulation fails if a holder is not told of the loss of its lock, or is told without a loss."""

import pytest

from hraft.client.recipes.acquisition import Acquisition
from hraft.client.recipes.contender import Contender
from hraft.client.recipes.lease_keeper import LeaseKeeper
from tests.worlds.clients.plan import PROGRAMS_COUNT, Fault, Job, Plan
from tests.worlds.clients.run import run

pytestmark = pytest.mark.integration

JOBS = tuple(Job(program, kind) for program in range(PROGRAMS_COUNT) for kind in ("break_locks", "lock"))
PLAN = Plan(0, 3, "all", (Fault(15, "lost_responses", 8, None, 0), Fault(30, "kill", 3, None, 0)), JOBS)


def test_releases_reveal_losses_under_faults():
    result = run(PLAN)
    assert "" == result.rule, result.detail
    assert "a release has revealed the loss of a lock" in result.marks
    assert "a block or a release has raised LockLost" in result.marks


def test_a_missing_warning_fails_the_run(monkeypatch):
    monkeypatch.setattr(LeaseKeeper, "report_loss", lambda self, cause: None)
    assert "a holder learns that it has lost its lock" == run(PLAN).rule


def test_a_block_that_ends_normally_after_a_loss_fails_the_run(monkeypatch):
    monkeypatch.setattr(Acquisition, "was_lost", False)
    assert "a lost lock raises LockLost" == run(PLAN).rule


def test_an_error_without_a_loss_fails_the_run(monkeypatch):
    monkeypatch.setattr(Acquisition, "was_lost", True)
    assert "a lock that was held throughout raises nothing" == run(PLAN).rule


def test_an_error_after_the_callback_fails_the_run(monkeypatch):
    monkeypatch.setattr(Contender, "_has_called_back", False)
    assert "a loss that on_lost has reported raises nothing" == run(PLAN).rule


def test_a_needless_warning_fails_the_run(monkeypatch):
    revoke = LeaseKeeper.revoke

    async def revoke_and_warn(self, *arguments):
        await revoke(self, *arguments)
        self.report_loss("for no reason")

    monkeypatch.setattr(LeaseKeeper, "revoke", revoke_and_warn)
    assert "only a new loss of a lock causes a warning" == run(PLAN).rule
