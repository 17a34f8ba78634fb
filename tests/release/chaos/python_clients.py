"""The part of a chaos run that uses the Python clients: three programs behind relays, an observer, and the model's verdict."""

import asyncio
import http.client
import json
import logging
import random
import socket
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from itertools import islice
from pathlib import Path
from unittest.mock import patch

from hraft import Credentials
from hraft.client.routing.endpoints import EndpointList
from tests.release.chaos import achievements, model
from tests.release.chaos.ending import SETTLE_SECONDS
from tests.release.chaos.faults import JOINERS_COUNT
from tests.release.chaos.model import Change, History, Record, State
from tests.release.chaos.nodes import Connection, Node
from tests.release.chaos.programs import Program, new_call
from tests.release.chaos.relays import Relay
from tests.release.chaos.runtimes import in_thread, start_event_loop, start_runtimes
from tests.release.chaos.stage import Stage

_SHOWN_COUNT = 5
_LAST_KEY = model.DATA + "last"
#: The observer tries another node if its watch is quiet for this long.
_QUIET_SECONDS = 1.0


class PythonClients:
    """Runs a program with each of the three clients, until `finish` is called."""

    def __init__(self, stage: Stage, seed: int) -> None:
        self._stage = stage
        self._seed = seed
        self.history = History()
        self._programs: list[Program] = []
        self._errors: list[str] = []
        self._observed_line = b""
        self._last_revision: int | None = None
        self._is_closed = False
        self._cleanup = ExitStack()

    def start(self) -> None:
        """Start the relays, the programs and the observer."""
        stage, network = self._stage, self._stage.network
        # In this mode, a message at the interpreter's exit does not open the file again, which may be deleted by then.
        log = logging.FileHandler(stage.folder / "clients.log", mode="w")
        log.setFormatter(logging.Formatter("%(asctime)s %(threadName)s %(name)s %(message)s"))
        logging.getLogger().addHandler(log)
        options = {}
        if network.security is not None:
            options |= network.security.client_options
        if network.users is not None:
            options["credentials"] = Credentials.of_token(network.users.token)
        self._keep_clients_behind_relays()
        # Nothing listens on this port, so some attempts are certainly not sent.
        refusing = self._cleanup.enter_context(socket.socket())
        refusing.bind(("127.0.0.1", 0))
        refusing_url = f"{'http' if network.security is None else 'https'}://127.0.0.1:{refusing.getsockname()[1]}"
        loop = start_event_loop()
        for runtime in start_runtimes():
            relay = Relay(stage, random.Random(f"{runtime.name} relay of {self._seed}"))
            asyncio.run_coroutine_threadsafe(relay.listen(len(stage.nodes) + JOINERS_COUNT), loop).result()
            program = Program(runtime, relay, self.history.calls, self._seed)
            self._programs.append(program)
            program.start([*relay.urls, refusing_url], **options)
        in_thread(self._observe)
        # A watch that has never reached a node gives up within seconds, so the faults must not begin yet.
        if not _wait(lambda: all(program.watched for program in self._programs)):
            self._errors.append("a watch has received no change before the first fault")

    def _keep_clients_behind_relays(self) -> None:
        """Translate the addresses that nodes report, so that a redirect to the leader also goes through the client's relay."""
        safe_url = EndpointList.safe_url

        def translated(endpoints: EndpointList, address: str | None, by: str) -> str | None:
            relay = next(program.relay for program in self._programs if by in program.relay.urls)
            return relay.url_for(safe_url(endpoints, address, by) or "")

        self._cleanup.enter_context(patch.object(EndpointList, "safe_url", translated))

    # --- the observer ----------------------------------------------------------------------------

    def _observe(self) -> None:
        """Record the order of the writes with plain HTTP, and without a relay. At the end, the nodes may have dropped it."""
        try:
            while not self._is_closed:
                with suppress(OSError, http.client.HTTPException):
                    self._follow(random.choice(self._stage.nodes))
                time.sleep(0.02)
        except Exception as error:
            self._errors.append(f"the observer has failed: {error!r}")

    def _follow(self, node: Node) -> None:
        order = self.history.order
        since = order[-1].revision if order else 0
        with closing(Connection(node.network, node.place, _QUIET_SECONDS)) as connection:
            for line in connection.stream(f"/v1/watch?prefix={model.PREFIX}&since={since}"):
                self._observed_line = line
                message = json.loads(line) if line.endswith(b"\n") else {}
                if message.get("type") == "change":
                    events = {event["key"]: _record(event) for event in message["events"]}
                    order.append(Change(message["revision"], events, time.monotonic()))

    # --- the end ---------------------------------------------------------------------------------

    def missing(self) -> list[str]:
        """Return what the run must still achieve before a pass means anything."""
        return achievements.missing(self.history, {program.runtime.name: program.relay.losses for program in self._programs})

    def finish(self) -> list[str]:
        """Stop the programs after the last fault, and return the first violations."""
        for program in self._programs:
            program.is_stopping = True
        found = []
        if not _wait(lambda: all(program.is_idle for program in self._programs)):
            found.append(f"a call has not returned: {[str(call) for call in self.history.calls if call.ended_at == model.inf]}")
        # If this wait fails because of a lease, the model names its keys.
        _wait(self._write_last_key)
        found += self._violations()
        found += self._errors + [error for program in self._programs for error in program.errors]
        if missing := self.missing():
            found.append(f"the run has achieved too little, because it had no: {', '.join(missing)}")
        return found

    def _write_last_key(self) -> bool:
        """Write the key that ends the history, and return whether no key had a lease at that revision."""
        call = new_call("put", "the run", put=(_LAST_KEY,))
        self.history.calls.append(call)
        node = random.choice(self._stage.nodes)
        reply = node.ask("PUT", f"/v1/kv/{_LAST_KEY}", str(call.number).encode())
        call.ended_at = time.monotonic()
        if reply is None or reply.status not in (200, 201):
            return False
        call.outcome = model.OK
        call.result = self._last_revision = reply.json()["revision"]
        reply = node.ask("GET", f"/v1/kv?prefix={model.PREFIX}")
        if reply is None or reply.status != 200 or reply.json()["revision"] != self._last_revision:
            return False
        return all(pair["lease"] is None for pair in reply.json()["kvs"])

    def _violations(self) -> list[str]:
        """Check the history up to the last key. A delayed request can still arrive after that."""
        last_revision = self._last_revision
        if last_revision is None:
            return ["the last write of the programs has not succeeded"]

        def has_ended(watch: list[Change]) -> bool:
            return bool(watch) and watch[-1].revision >= last_revision

        def has_last_key(content: State) -> bool:
            return _LAST_KEY in content and content[_LAST_KEY].mod_revision >= last_revision

        def until_end(watch: list[Change]) -> list[Change]:
            return [change for change in watch if change.revision <= last_revision]

        if not _wait(lambda: has_ended(self.history.order)):
            return [f"the observer has not received revision {last_revision}; its last line was {self._observed_line!r}"]
        found = []
        history = History(self.history.calls, until_end(self.history.order))
        for program in self._programs:
            name = f"the {program.runtime.name} program"
            _wait(lambda program=program: has_ended(program.watched))
            if not _wait(lambda program=program: any(map(has_last_key, program.mirrored[-1:]))):
                found.append(f"the mirror of {name} has not reached revision {last_revision}: {program.mirrored[-1:]}")
            history.watches[name] = until_end(program.watched)
            history.mirrors[name] = [content for content in program.mirrored if not has_last_key(content)]
        return found + list(islice(model.violations(history), _SHOWN_COUNT))

    def summary(self) -> str:
        """Return a line for the report."""
        outcomes = Counter(call.outcome for call in self.history.calls)
        counts = ", ".join(f"{count} {outcome}" for outcome, count in sorted(outcomes.items()))
        fenced_count = sum(call.kind == "fenced-put" and call.outcome == model.OK for call in self.history.calls)
        losses_count = sum(program.relay.losses.total() for program in self._programs)
        return (
            f"{outcomes.total()} calls ({counts}), {len(self.history.order)} revisions, "
            f"{fenced_count} fenced writes, {losses_count} lost responses"
        )

    def write_history(self, path: Path) -> None:
        """Write one JSON line for each call, each change that a watch has received, and each content of a mirror."""
        watches = {"the observer": self.history.order} | {program.runtime.name: program.watched for program in self._programs}
        with path.open("w", encoding="utf-8") as file:
            file.writelines(json.dumps(vars(call)) + "\n" for call in self.history.calls)
            for name, watch in watches.items():
                file.writelines(json.dumps({"watch": name, **change._asdict()}) + "\n" for change in watch)
            for program in self._programs:
                file.writelines(json.dumps({"mirror": program.runtime.name, "content": each}) + "\n" for each in program.mirrored)

    def close(self) -> None:
        """Close the clients. The threads of the event loops end with the process. Can be called twice."""
        if self._is_closed:
            return
        self._is_closed = True
        for program in self._programs:
            program.is_stopping = program.is_closing = True
        _wait(lambda: all(program.is_closed for program in self._programs), 10.0)
        self._cleanup.close()


def _record(event: dict) -> Record | None:
    if event["type"] == "delete":
        return None
    return Record(*(event[name] for name in Record._fields))


def _wait(is_done: Callable[[], bool], seconds: float = SETTLE_SECONDS) -> bool:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        if is_done():
            return True
        time.sleep(0.1)
    return False
