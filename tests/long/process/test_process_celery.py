"""Three real beats and a real worker, through the failures of beats and nodes."""

from __future__ import annotations

import signal
from collections import Counter
from contextlib import ExitStack

from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.programs import Program
from tests.support.requirements import needs_library

pytestmark = needs_library("celery")

BEAT = ("celery", "-A", "shop", "beat", "--scheduler", "hraft.contrib.celery:Scheduler")
#: As with a crontab, each tick has a number that is the same for all beats. So the worker can tell a repetition.
APPLICATION = """
import os
import time
from pathlib import Path

from celery import Celery
from celery.beat import BeatLazyFunc
from celery.schedules import BaseSchedule
from kombu.transport import filesystem, virtual
from kombu.utils.json import dumps


class Broker(filesystem.Transport):
    # Kombu's transport creates each file before it writes it, and a worker that reads an empty one ends.
    class Channel(filesystem.Channel):
        supports_fanout = False  # So the bindings stay in memory.
        get_table = virtual.Channel.get_table

        def _put(self, queue, payload, **_):
            message = Path(f"{time.monotonic_ns()}_{os.getpid()}.{queue}.msg")
            message.write_text(dumps(payload))
            message.rename(self.data_folder_out / message)


class Every(BaseSchedule):
    def __init__(self, seconds):
        super().__init__()
        self.seconds = seconds

    def is_due(self, last_run_at):
        self.tick, part = divmod(self.now().timestamp(), self.seconds)
        return last_run_at.timestamp() // self.seconds < self.tick, self.seconds - part

    def __eq__(self, other):
        return self is other


def entry(seconds):
    every = Every(seconds)
    return {"task": "shop.note", "schedule": every, "args": [seconds, BeatLazyFunc(lambda: int(every.tick)), os.getpid()]}


app = Celery("shop", broker="filesystem://")
app.conf.broker_transport = "shop:Broker"
app.conf.broker_transport_options = {"data_folder_in": "queue", "data_folder_out": "queue", "polling_interval": 0.1}
app.conf.worker_enable_remote_control = False
app.conf.beat_schedule = {"quick": entry(0.5), "slow": entry(10)}
app.conf.hraft_beat_ttl_seconds = 2


@app.task
def note(*words):
    with open("ticks", "a") as file:
        print(*words, file=file)
"""


def test_no_tick_is_sent_twice(cluster, record_property):
    def ticks():
        return [line.split() for line in (cluster.folder / "ticks").read_text().split("\n")[:-1]]

    def sender(among):
        """Return the beat of the third tick from now, if it is among these."""
        count = len(ticks())
        by_id = {str(beat.process.pid): beat for beat in among}
        return wait_until(lambda: len(now := ticks()) >= count + 3 and by_id.get(now[-1][2]), "a beat sends ticks")

    def warnings_count():
        return sum(beat.log().count("WARNING") for beat in started)

    def start_beat():
        started.append(programs.enter_context(Program(cluster, f"beat{len(started)}", *BEAT, "--loglevel", "INFO")))
        return started[-1]

    cluster.start(3)
    (cluster.folder / "shop.py").write_text(APPLICATION)
    (cluster.folder / "queue").mkdir()
    (cluster.folder / "ticks").touch()
    started = []
    with ExitStack() as programs:
        programs.enter_context(Program(cluster, "worker", "celery", "-A", "shop", "worker", "--pool", "solo"))
        beats = {start_beat() for _ in range(3)}

        killed = sender(beats)
        killed.kill()
        beats = beats - {killed} | {start_beat()}

        paused = sender(beats)
        paused.process.send_signal(signal.SIGSTOP)
        sender(beats - {paused})
        paused.process.send_signal(signal.SIGCONT)
        wait_until(lambda: "beat: no" in paused.log(), "the paused beat steps down")
        sender(beats)

        first_leader = cluster.leader()
        first_leader.kill()
        sender(beats)

        before_count = warnings_count()
        cluster.leader().kill()
        wait_until(lambda: warnings_count() >= before_count + 3, "the beats notice the outage")
        first_leader.start()

        stopped = sender(beats)
        stopped.process.terminate()
        assert 0 == stopped.process.wait(PATIENCE_SECONDS)
        sender(beats - {stopped})

    assert [] == [tick for tick, count in Counter((seconds, tick) for seconds, tick, _ in ticks()).items() if count > 1]
    assert [] == [beat.log() for beat in started if "Traceback" in beat.log()]
    quick = [int(tick) for seconds, tick, _ in ticks() if seconds == "0.5"]
    record_property("quick ticks", f"{len(quick)} sent, {max(quick) - min(quick) + 1 - len(quick)} missed")


def test_a_wrong_setting_ends_beat_without_a_traceback(cluster):
    (cluster.folder / "shop.py").write_text("from celery import Celery\napp = Celery()")
    with Program(cluster, "beat", *BEAT) as beat:
        assert 1 == beat.process.wait(PATIENCE_SECONDS)
    assert "Error: hraft tells applications apart by their names" in beat.log()
    assert "Traceback" not in beat.log()
