"""Count the bytecodes that one call costs the client and the nodes, and compare them with benchmarks/cost/counts.json."""

import argparse
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import hraft
from benchmarks import logins
from benchmarks.cost import counts
from benchmarks.systems import ROOT
from tests.support import certificates
from tests.support.ports import free_ports

#: Only a run that hangs takes this long, even on a busy machine.
_TIMEOUT_SECONDS = 600
#: The processes inherit only these variables. Others, such as HRAFT_TOKEN or PYTHONASYNCIODEBUG, would change the counts.
_INHERITED_VARIABLES = ("LD_LIBRARY_PATH", "PYTHONDONTWRITEBYTECODE", "PYTHONHOME")


def cost(words: list[str]) -> int:
    """Measure all rows, print the counts, and return the exit status."""
    options = _parse(words)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    recorded = counts.read(counts.FILE) if sys.version_info[:2] == counts.PYTHON_VERSION else {}
    measured: counts.Counts = {}
    for has_tls in (False, True):
        with tempfile.TemporaryDirectory(prefix="hraft-cost-") as folder:
            measured |= _measure(Path(folder), has_tls)
    print(*counts.table(measured, recorded), sep="\n")
    if options.update:
        counts.write(counts.FILE, measured)
    if options.check and (regressions := counts.regressions(measured, recorded)):
        print("", *regressions, "", sep="\n")
        print(f"A call must cost less than {counts.LIMIT_PERCENT} % more than {counts.FILE.relative_to(ROOT)} records.")
        print("If the cost is justified, run `python -m benchmarks cost --update`, and give the reason in the commit message.")
        return 1
    return 0


def _parse(words: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks cost", description=__doc__)
    action = parser.add_mutually_exclusive_group()
    action.add_argument(
        "--check",
        action="store_true",
        help=f"exit with 1 if the client or the nodes need {counts.LIMIT_PERCENT} %% more for a row",
    )
    action.add_argument(
        "--update", action="store_true", help="write the counts to the file; use the libraries of constraints.txt"
    )
    options = parser.parse_args(words)
    if sys.platform != "linux":
        parser.error("this benchmark needs Linux")
    if (options.check or options.update) and sys.version_info[:2] != counts.PYTHON_VERSION:
        version = ".".join(map(str, counts.PYTHON_VERSION))
        parser.error(f"the recorded counts are for Python {version}: use that version, or `tox -e cost`")
    return options


def _measure(folder: Path, has_tls: bool) -> counts.Counts:
    """Run three nodes and the client, and return the counts that the client prints. The first node is the leader."""
    # The addresses are also the node ids, which must have the same order in each run.
    addresses = [f"127.0.0.1:{port}" for port in sorted(free_ports(6))]
    log_path = folder / "log"
    environment = {name: os.environ[name] for name in _INHERITED_VARIABLES if name in os.environ}
    # The processes use the same hraft as this process, from a checkout or from an installed wheel.
    environment["PYTHONPATH"] = os.pathsep.join([str(Path(hraft.__file__).resolve().parent.parent), str(ROOT)])
    environment["PYTHONHASHSEED"] = "0"
    endpoint, security_options, join_options = addresses[0], [], ["--join", addresses[0]]
    if has_tls:
        endpoint = f"https://{endpoint}"
        security_options = logins.secure_options(folder)
        join_options += logins.JOIN_OPTIONS
        environment.update(HRAFT_CACERT=certificates.ca(), HRAFT_USER=logins.USER, HRAFT_PASSWORD=logins.PASSWORD)
    with ExitStack() as stack, log_path.open("ab") as log:

        def start(module: str, arguments: list[str], connections: list[socket.socket]) -> subprocess.Popen[bytes]:
            descriptors = [connection.fileno() for connection in connections]
            process = subprocess.Popen(
                [sys.executable, "-m", f"benchmarks.cost.{module}", *arguments],
                cwd=folder,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE if module == "client" else log,
                stderr=log,
                pass_fds=descriptors,
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            # Only the child keeps its connections open, so that the other processes notice when the child ends.
            for connection in connections:
                connection.close()
            return process

        to_nodes = []
        for number in range(3):
            to_node, to_client = socket.socketpair()
            to_nodes.append(to_node)
            options = ["--haddr", addresses[number], "--raddr", addresses[3 + number], "--election-timeout", "30000"]
            if number:
                options += join_options
            start("node", [str(to_client.fileno()), *options, *security_options, f"node{number}"], [to_client])
        client = start("client", [endpoint, *(str(to_node.fileno()) for to_node in to_nodes)], to_nodes)
        try:
            output, _ = client.communicate(timeout=_TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            raise SystemExit(f"{log_path.read_text('utf-8')}\nThe measurement did not end within {_TIMEOUT_SECONDS} s.") from None
    if client.returncode:
        raise SystemExit(f"{log_path.read_text('utf-8')}\nThe measurement failed. The output of its processes is above.")
    measured: counts.Counts = json.loads(output)
    return measured
