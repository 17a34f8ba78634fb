"""Plays the cases of one driver, each in a forked process, so that they share the cost of the imports and nothing else.

The argument is a file with a plan from `judge`. Each case writes a log. The output is the exit status of each case as JSON, with
null for a case that did not end.
"""

import faulthandler
import gc
import json
import os
import signal
import sys
import time
import traceback
from contextlib import suppress
from pathlib import Path

import hraft
from tests.support.contacts import stories
from tests.support.contacts.cases import Case
from tests.support.contacts.hosts import HOSTS
from tests.support.contacts.stage import Stage, note
from tests.support.contacts.subjects import SUBJECTS

#: Cases mostly wait, so this many of each driver run at the same time.
RUNNING_COUNT = 8
#: Cases do not begin together, because they would then delay each other's renewals.
START_PAUSE_SECONDS = 0.05
#: A step that has used up its patience has this much time to report that.
SPARE_SECONDS = 4.0


def play(plan: dict, name: str) -> None:
    """Play a case in this process. It ends as a program does, with the exit hooks and the wait for threads."""
    case = Case(*plan["cases"][name])
    folder = Path(plan["folder"])
    os.setpgid(0, 0)
    with (folder / f"{name}.log").open("ab") as log:
        os.dup2(log.fileno(), 1)
        os.dup2(log.fileno(), 2)
    faulthandler.enable()
    os.environ.update(plan["with_tls" if case.has_tls else "without_tls"])
    stage = Stage(HOSTS[case.driver], name, folder, plan["patience_seconds"])
    try:
        stories.play(stage, SUBJECTS[case.subject](stage), getattr(stories, case.story), case.arguments)
    except SystemExit:
        raise
    except BaseException as error:
        reason = str(error) if isinstance(error, AssertionError) else repr(error)
        note(f"fault: {reason}\n{traceback.format_exc()}")
        os._exit(1)
    note("step: the program ends")


class Running:
    """The process of a case. It hangs if it begins no new step for too long."""

    def __init__(self, plan: dict, name: str, process: int) -> None:
        self.name = name
        self.process = process
        self.has_hung = False
        self._log = Path(plan["folder"], f"{name}.log")
        self._step_seconds = plan["patience_seconds"] + SPARE_SECONDS
        self._steps_count = 0
        self._checked_at = self._stepped_at = time.monotonic()

    def end_if_hanging(self) -> None:
        now = time.monotonic()
        if now < self._checked_at + 1:
            return
        self._checked_at = now
        steps_count = self._log.read_bytes().count(b"step: ") if self._log.exists() else 0
        if steps_count > self._steps_count:
            self._steps_count = steps_count
            self._stepped_at = now
        if now > self._stepped_at + self._step_seconds:
            # The first signal writes the stacks of all threads to the log.
            with suppress(ProcessLookupError):
                os.killpg(self.process, signal.SIGKILL if self.has_hung else signal.SIGABRT)
            self.has_hung = True


def main(plan: dict) -> None:
    assert Path(hraft.__file__).resolve().parent.parent == Path(plan["source"]), hraft.__file__
    HOSTS[plan["driver"]].preload()
    gc.freeze()  # Otherwise each collection in a case would copy and scan all modules.
    waiting = list(plan["cases"])
    running = []
    statuses = {}
    while waiting or running:
        if waiting and len(running) < RUNNING_COUNT:
            name = waiting.pop(0)
            process = os.fork()
            if not process:
                play(plan, name)
                return
            running.append(Running(plan, name, process))
        time.sleep(START_PAUSE_SECONDS)
        for case in running.copy():
            ended, status = os.waitpid(case.process, os.WNOHANG)
            if ended:
                statuses[case.name] = None if case.has_hung else os.waitstatus_to_exitcode(status)
                running.remove(case)
            else:
                case.end_if_hanging()
    json.dump(statuses, sys.stdout)


if __name__ == "__main__":
    main(json.loads(Path(sys.argv[1]).read_text()))
