"""An embedded node measures with a monotonic clock, and leaves the reactor of its application as it is."""

import time

import pytest
import pytest_twisted
from twisted.internet.task import Clock, LoopingCall, deferLater

from hraft.kv.commands import Set, encode_command
from hraft.server.process import monotonic_reactor
from hraft.server.service import HraftService
from tests.support.options import parse


class Clocks:
    """A reactor whose timers follow the wall clock, and the monotonic clock of the same machine."""

    def __init__(self, monkeypatch):
        self.wall, self.now = Clock(), 0.0
        monkeypatch.setattr(monotonic_reactor._MonotonicReactor, "seconds", lambda _: self.now)
        self.reactor = monotonic_reactor._MonotonicReactor(self.wall)

    def advance(self, seconds):
        for _ in range(int(seconds * 4)):
            self.now += 0.25
            self.wall.advance(0.25)


@pytest.mark.scenario("X1")
def test_no_timer_fires_early_when_the_wall_clock_jumps(monkeypatch):
    """Leases end by timers. And lease reads rely on voters that count ticks before they elect another leader."""
    clocks, ticks, ended = Clocks(monkeypatch), [], []
    ticking = LoopingCall(lambda: ticks.append(clocks.now))
    ticking.clock = clocks.reactor
    ticking.start(1.0, now=False)
    clocks.reactor.callLater(3.0, lambda: ended.append(clocks.now))
    for _ in range(16):
        clocks.wall.advance(3600)
        clocks.advance(0.25)
    assert ([1.0, 2.0, 3.0, 4.0], [3.0]) == (ticks, ended)


def test_timers_can_be_cancelled_and_moved(monkeypatch):
    """Nothing is left in the reactor of the application."""
    clocks, fired = Clocks(monkeypatch), []

    def fire(name):
        fired.append((name, clocks.now))

    cancelled, sooner, later = (clocks.reactor.callLater(2.0, fire, name) for name in "abc")
    cancelled.cancel()
    sooner.reset(1.0)
    later.delay(1.0)
    clocks.advance(5.0)
    assert [("b", 1.0), ("c", 3.0)] == fired
    assert ([], [], False) == (clocks.wall.getDelayedCalls(), clocks.reactor.getDelayedCalls(), later.active())


@pytest.mark.scenario("X1")
@pytest_twisted.ensureDeferred
async def test_a_running_application_can_start_a_node(monkeypatch):
    """It has timers, and dates its own log by the reactor."""
    from twisted.internet import reactor

    monkeypatch.setattr(reactor, "seconds", time.time)
    pending = reactor.callLater(1000, lambda: None)
    service = HraftService(reactor, parse("--inmem", "--haddr", "127.0.0.1:0", "--raddr", "127.0.0.1:0"))
    service.startService()
    try:
        assert 1 == (await service.submit(encode_command(Set(b"a", b"1")))).result.changed_count
        assert (time.time, time.monotonic) == (reactor.seconds, service.node._environment.clock.seconds)
    finally:
        pending.cancel()
        await service.stopService()
        await deferLater(reactor, 0)
