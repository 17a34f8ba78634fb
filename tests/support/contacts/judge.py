"""Starts a node and the programs that play the cases, and reads their logs."""

import json
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

import hraft
from tests.support.contacts.cases import Case
from tests.support.paths import ROOT
from tests.support.preloaded import start_node
from tests.support.processes import PATIENCE_SECONDS, ProcessCluster

#: What Python, asyncio and Twisted print about errors that reach no caller.
TROUBLE = re.compile(r"^.*(RecursionError|Exception ignored|Exception in |Unhandled [Ee]rror|never retrieved).*$", re.MULTILINE)


class Fault(NamedTuple):
    reason: str
    log: str

    def __str__(self) -> str:
        return f"{self.reason}\n\n{self.log[-6000:]}"


def _fault(status: int | None, log: str) -> Fault | None:
    if reasons := re.findall(r"^fault: (.*)$", log, re.MULTILINE):
        return Fault(reasons[0], log)
    if status is None:
        steps = ["the program starts", *re.findall(r"^step: (.*)$", log, re.MULTILINE)]
        return Fault(f"the program hangs; its last step was: {steps[-1]}", log)
    if status != 0:
        return Fault(f"the exit status is {status}", log)
    if trouble := TROUBLE.search(log):
        return Fault(f"the log has: {trouble.group()}", log)
    return None


def _start_node(stack: ExitStack, folder: Path, has_tls: bool) -> dict[str, str]:
    """Return the variables for its clients."""
    folder.mkdir()
    environment = start_node(stack.enter_context(closing(ProcessCluster(folder))), has_tls)
    return {name: environment[name] for name in ("HRAFT_ENDPOINTS", "HRAFT_CACERT") if name in environment}


def judge(
    cases: list[Case], folder: Path, source: Path | None = None, patience_seconds: float = PATIENCE_SECONDS
) -> dict[Case, Fault]:
    """Play the cases with the client in the directory `source`, by default the tested one. Return those that fail."""

    def play(driver: str) -> dict[str, int | None]:
        path = folder / f"{driver}.json"
        own_cases = {name: case for name, case in named.items() if case.driver == driver}
        path.write_text(json.dumps({**plan, "driver": driver, "cases": own_cases}))
        command = [sys.executable, "-W", "ignore::DeprecationWarning", "-m", "tests.support.contacts.program", str(path)]
        ended = subprocess.run(command, cwd=folder, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        assert 0 == ended.returncode, ended.stderr
        return json.loads(ended.stdout)

    source = (source or Path(hraft.__file__).parent.parent).resolve()
    # A link hides the other packages beside that hraft, such as the tests of a release.
    (folder / "hraft").symlink_to(source / "hraft")
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    named = {f"case{number:03}": case for number, case in enumerate(cases)}
    plan = {"source": str(source), "folder": str(folder), "patience_seconds": patience_seconds}
    statuses = {}
    with ExitStack() as stack:
        plan["without_tls"] = _start_node(stack, folder / "plain", has_tls=False)
        if any(case.has_tls for case in cases):
            plan["with_tls"] = _start_node(stack, folder / "tls", has_tls=True)
        with ThreadPoolExecutor() as threads:
            for played in threads.map(play, {case.driver for case in cases}):
                statuses.update(played)
    faults = {case: _fault(statuses[name], (folder / f"{name}.log").read_text(errors="replace")) for name, case in named.items()}
    return {case: fault for case, fault in faults.items() if fault is not None}
