"""All attacks by name. Run one of them with `python -m tests.release.chaos.hostile_attacks NAME` until stdin is closed.

The separate process does not share CPU time or file descriptors with the load. The first line of stdin is the target. The
process prints the state of its connections as a JSON line twice a second.
"""

import asyncio
import json
import resource
import subprocess
import sys
import threading
from dataclasses import asdict, dataclass
from typing import Any

from hraft import limits
from hraft.http.http1 import HTTP_CLOSE_TIMEOUT_SECONDS, REFUSED_LINGER_SECONDS
from hraft.peers.connection import PEER_IDLE_TIMEOUT_SECONDS, PEER_QUEUE_BYTES
from hraft.peers.listener import PEER_HELLO_TIMEOUT_SECONDS
from hraft.peers.wire import PEER_FRAME_BYTES
from tests.release.chaos import hostile_clients as clients
from tests.release.chaos import hostile_peers as peers
from tests.release.chaos.hostile_clients import IDLE_COUNT, Attacker, Connections, Target
from tests.support.paths import ROOT

_REPORT_INTERVAL_SECONDS = 0.5
_SPARE_FILES_COUNT = 100


@dataclass(frozen=True)
class Attack:
    """A number of attackers of some kinds, and the time after which a node must close their connections, if any."""

    attackers: tuple[Attacker, ...]
    count: int
    limit_seconds: float | None = None
    #: Permitted memory growth of a node in addition to the limit of 64 MiB.
    budget_bytes: int = 0

    def missing(self) -> str | None:
        """Return why the attack is impossible on this machine."""
        if clients.half_open in self.attackers and (words := clients.missing_for_half_open()):
            return words
        needed = self.count + _SPARE_FILES_COUNT
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        if soft >= needed:
            return None
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (needed, max(hard, needed)))
        except (OSError, ValueError) as error:
            return f"it needs {needed} file descriptors, and {soft} are permitted ({error})"
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, max(hard, needed)))
        return None


_UNREAD_SECONDS = limits.IDLE_CONNECTION_TIMEOUT_SECONDS + HTTP_CLOSE_TIMEOUT_SECONDS
_REFUSED_SECONDS = REFUSED_LINGER_SECONDS + HTTP_CLOSE_TIMEOUT_SECONDS
#: A response with BIG_KEY, which is 64 KiB, while it is created and while it is sent.
_ANSWER_BYTES = 256 * 1024

ATTACKS: dict[str, Attack] = {
    "slow-loris": Attack((clients.slow_headers, clients.slow_bodies), 500, limits.REQUEST_TIMEOUT_SECONDS + _REFUSED_SECONDS),
    "non-readers": Attack((clients.non_reader,), 50, _UNREAD_SECONDS, 50 * _ANSWER_BYTES),
    "half-open": Attack((clients.half_open,), 50),
    "idle": Attack((clients.idler,), IDLE_COUNT, limits.IDLE_CONNECTION_TIMEOUT_SECONDS + _REFUSED_SECONDS),
    "oversize-headers": Attack((clients.oversize_headers,), 20, _REFUSED_SECONDS),
    "oversize-bodies": Attack((clients.oversize_bodies,), 20, _REFUSED_SECONDS, 20 * limits.REQUEST_BODY_BYTES),
    "pipelines": Attack((clients.pipeline,), 20),
    "garbage": Attack((peers.garbage,), 20, PEER_IDLE_TIMEOUT_SECONDS),
    "wrong-cluster": Attack((peers.wrong_cluster,), 20, PEER_IDLE_TIMEOUT_SECONDS),
    "endless-frames": Attack((peers.endless_frames,), 8, PEER_IDLE_TIMEOUT_SECONDS, 4 * PEER_FRAME_BYTES),
    "replay": Attack((peers.replay,), 8),
    "silent-peers": Attack((peers.silent_peer,), 400, PEER_HELLO_TIMEOUT_SECONDS),
    "deaf-peer": Attack((peers.non_reading_peer,), 1, budget_bytes=PEER_QUEUE_BYTES),
}


class AttackProcess:
    """An attack that runs until it is closed."""

    def __init__(self, name: str, target: Target) -> None:
        self.name = name
        #: The last reported state of its connections.
        self.connections = Connections()
        command = [sys.executable, "-m", "tests.release.chaos.hostile_attacks", name]
        self._process = subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(asdict(target)) + "\n")
        self._process.stdin.flush()
        self._listener = threading.Thread(target=self._listen, daemon=True)
        self._listener.start()

    def _listen(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            found: dict[str, Any] = json.loads(line)
            self.connections.counts.update(
                {name: count - self.connections.counts[name] for name, count in found["counts"].items()}
            )
            self.connections.longest_seconds = found["longest_seconds"]

    def is_running(self) -> bool:
        """Fail if the attack itself has failed."""
        return self._process.poll() is None

    def close(self) -> None:
        """Stop the attack. Can be called twice."""
        self._process.kill()
        self._process.wait(30)
        self._listener.join(10)
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None:
                pipe.close()


async def _run(attack: Attack, target: Target) -> None:
    connections = Connections()
    kinds = attack.attackers
    tasks = [asyncio.ensure_future(kinds[number % len(kinds)](target, connections, number)) for number in range(attack.count)]
    while True:
        for task in tasks:
            if task.done():
                task.result()
        print(json.dumps({"counts": connections.counts, "longest_seconds": connections.longest_seconds}), flush=True)
        await asyncio.sleep(_REPORT_INTERVAL_SECONDS)


def main() -> None:
    """Exit together with the process that started this one."""
    attack = ATTACKS[sys.argv[1]]
    missing = attack.missing()
    if missing:
        raise SystemExit(missing)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, attack.count + _SPARE_FILES_COUNT), hard))
    target = Target(**json.loads(sys.stdin.readline()))
    loop = asyncio.new_event_loop()
    loop.add_reader(sys.stdin.fileno(), loop.stop)
    running = loop.create_task(_run(attack, target))
    running.add_done_callback(lambda task: loop.stop())
    loop.run_forever()
    if running.done():
        running.result()


if __name__ == "__main__":
    main()
