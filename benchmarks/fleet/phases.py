"""The phases of a run on one system. Each prints its figures, and notes what is wrong."""

import signal
import statistics
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack

from benchmarks.fleet.crowd import Crowd
from benchmarks.fleet.messages import SETTING, TTL_SECONDS, Job, Report
from benchmarks.fleet.nodes import Nodes
from benchmarks.processes import cpu_seconds, resident_mib

_CHANGE_SECONDS = 5
_RECOVERY_SECONDS = 10
#: How much longer the start and a change may take in an overload.
_SURGE_SECONDS = 240
#: The times of calls vary, so only a median that has grown by more than this factor is wrong.
_SLOWER = 1.5


class Phases:
    """A fleet on a cluster. Losses and errors count from the start, and elections from the previous phase."""

    def __init__(self, name: str, nodes: Nodes, crowd: Crowd, job: Job, quiet_seconds: float) -> None:
        self._name, self._nodes, self._crowd, self._job, self._quiet_seconds = name, nodes, crowd, job, quiet_seconds
        self._term = nodes.term()
        self._phase = ""
        self._extra_seconds = _SURGE_SECONDS if job.restarts else 0
        self.faults: list[str] = []

    def start(self, rate: float) -> None:
        """Start the programs, and judge the healthy cluster."""
        self._begin("start")
        leader, count = self._nodes.leader(), self._crowd.count
        for number in range(20):
            self._nodes.put(leader, f"config/{number}", "a setting")
        costs, cores, began = self._count_costs(), self._count_cores(), time.monotonic()
        self._crowd.start(rate)
        report = self._crowd.wait(
            lambda seen: seen.counts["started"] + seen.counts["gave up"] == count, count / rate + 60 + self._extra_seconds
        )
        _say(f"{report.counts['started']} have started after {time.monotonic() - began:.0f} s")
        _say(f"{report.counts['failed starts']} failed starts, {report.counts['lost leases']} lost leases")
        cores()
        costs(False)
        self._begin("healthy")
        time.sleep(TTL_SECONDS / 3)  # Until the last program renews, too.
        self._judge(elections_count=0)

    def fail(self, failure: str, pause_seconds: float) -> None:
        """Judge the cluster after a failure. A failed leader stays away until the next phase."""
        self._nodes.repair()
        self._begin(failure)
        if failure == "rolling":
            for node in self._nodes.up:
                self._nodes.stop(node, signal.SIGTERM)
                self._nodes.start(node)
                time.sleep(pause_seconds)
        else:
            self._nodes.stop(self._nodes.leader(), signal.SIGKILL if failure == "killed" else signal.SIGSTOP)
        cores = self._count_cores()
        self._nodes.leader()
        time.sleep(TTL_SECONDS)  # Until a lease that nobody renews has ended.
        cores()
        self._judge(elections_count=len(self._nodes.voters) if failure == "rolling" else 1)

    def wave(self, prepare: Callable[[ExitStack], Crowd], rate: float) -> None:
        """Let newcomers arrive, stay for a ttl, and go. They may fail, but the fleet may not."""
        self._begin("newcomers")
        before = self._time_calls("before")
        with ExitStack() as stack:
            newcomers = prepare(stack)
            cores = self._count_cores()
            newcomers.start(rate)
            time.sleep(newcomers.count / rate + TTL_SECONDS)
            cores()
            self._time_calls("meanwhile")
            self._change(self._crowd.change)
            self._say_usage()
            report = newcomers.report()
            _say(f"of {newcomers.count} newcomers: {dict(report.counts)}")
            _say_errors(report)
        self._begin("the newcomers have gone")
        time.sleep(_RECOVERY_SECONDS)
        ratio = self._time_calls(f"after {_RECOVERY_SECONDS} s") / before
        self._expect(ratio <= _SLOWER, f"calls take {ratio:.2f} times as long as before")
        self._judge(elections_count=0)

    def _begin(self, phase: str) -> None:
        self._phase = phase
        pids = " ".join(str(node.process.pid) for node in self._nodes.up)
        print(f"{self._name}, {self._crowd.count} programs: {phase} (pids of nodes: {pids})", flush=True)

    def _judge(self, elections_count: int) -> None:
        costs, cores, began = self._count_costs(), self._count_cores(), time.monotonic()
        time.sleep(self._quiet_seconds)
        _say("at rest:")
        cores()
        costs(True)
        self._say_usage()
        leader = self._nodes.leader()
        report = self._change(lambda value: self._nodes.put(leader, SETTING, value))
        keys, lost = self._nodes.keys_count(self._job.prefix), report.counts["lost leases"]
        is_whole = keys == self._crowd.count and not lost and not report.errors
        self._expect(is_whole, f"{keys} keys, {lost} lost leases, {report.errors.total()} errors")
        _say_errors(report)
        earlier, self._term = self._term, self._nodes.term()
        self._expect(self._term - earlier <= elections_count, f"{self._term - earlier} elections; {leader.name} leads")
        if self._job.contenders_count:
            self._judge_turns(report, began)

    def _judge_turns(self, report: Report, since: float) -> None:
        stuck = {turn.name for turn in report.turns} - {turn.name for turn in report.turns if turn.ended > since}
        faults = {name: report.counts[name] for name in ("lost locks", "lost leaderships")}
        faults |= {"overlaps": report.overlaps_count(), "without a holder": len(stuck)}
        text = ", ".join(f"{count} {name}" for name, count in faults.items())
        self._expect(bool(report.turns) and not any(faults.values()), f"{len(report.turns)} turns of contenders: {text}")

    def _change(self, write: Callable[[str], None]) -> Report:
        began, count = time.monotonic(), self._crowd.count
        write(str(began))
        report = self._crowd.wait(lambda seen: len(seen.arrivals) == count, _CHANGE_SECONDS + self._extra_seconds, str(began))
        last = max(report.arrivals, default=began) - began
        self._expect(len(report.arrivals) == count, f"{len(report.arrivals)} got the change, the last after {last:.2f} s")
        return report

    def _time_calls(self, when: str) -> float:
        seconds = self._crowd.time_calls()
        _say(f"calls {when}: median {1e3 * statistics.median(seconds):.1f} ms, longest {1e3 * max(seconds):.0f} ms")
        return statistics.median(seconds)

    def _count_cores(self) -> Callable[[], None]:
        """Return a function that prints the use of the processor from now on."""
        pids, began = [node.process.pid for node in self._nodes.up], time.monotonic()
        before = {pid: cpu_seconds(pid) for pid in pids + self._crowd.pids}

        def say() -> None:
            cores = [(cpu_seconds(pid) - used) / (time.monotonic() - began) for pid, used in before.items()]
            nodes, programs = cores[: len(pids)], cores[len(pids) :]
            _say(f"cores of nodes {sum(nodes):.2f} {[round(each, 2) for each in nodes]}, of programs {sum(programs):.2f}")

        return say

    def _count_costs(self) -> Callable[[bool], None]:
        """Return a function that prints the connections and requests of a program from now on, in all or per minute."""
        if self._job.client == "aetcd":
            return lambda _: None
        connects, requests, began = self._crowd.report().counts["connects"], self._nodes.requests(), time.monotonic()

        def say(is_per_minute: bool) -> None:
            opened = self._crowd.report().counts["connects"] - connects
            made: Counter[str] = self._nodes.requests() - requests
            scale = (60 / (time.monotonic() - began) if is_per_minute else 1) / self._crowd.count
            routes = ", ".join(f"{route} {scale * count:.2f}" for route, count in made.most_common())
            unit = "per program and minute" if is_per_minute else "per program"
            _say(f"{unit}: {scale * opened:.2f} connections opened, {scale * made.total():.2f} requests ({routes})")

        return say

    def _say_usage(self) -> None:
        counts = [node.connections_count() for node in self._nodes.up]
        memory = [round(resident_mib(node.process.pid)) for node in self._nodes.up]
        _say(f"open connections {counts}, {sum(counts) / self._crowd.count:.2f} per program; MiB of nodes {memory}")

    def _expect(self, is_right: bool, text: str) -> None:
        _say(text if is_right else f"WRONG: {text}")
        if not is_right:
            self.faults.append(f"{self._phase}: {text}")


def _say_errors(report: Report) -> None:
    for kind, count in report.errors.most_common():
        _say(f"{count} times {kind}, for example: {report.examples[kind]:.400}")


def _say(text: str) -> None:
    print(f"  {text}", flush=True)
