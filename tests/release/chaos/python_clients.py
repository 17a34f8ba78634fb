"""The part of a chaos run that uses the Python clients: three programs behind relays, an observer, and the model's verdict."""

from __future__ import annotations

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
from tests.release.chaos.model import Change, History, Record
from tests.release.chaos.nodes import Connection, Node
from tests.release.chaos.programs import Program, new_call
from tests.release.chaos.relays import Relay
from tests.release.chaos.runtimes import in_thread, start_event_loop, start_runtimes
from tests.release.chaos.stage import Stage

_SHOWN_COUNT = 5
#: The observer tries another node if its watch is quiet for this long.
_QUIET_SECONDS = 1.0


class PythonClients:
    """Runs a program with each of the three clients, until `judge` is called."""

    def __init__(self, stage: Stage, seed: int) -> None:
        self._stage = stage
        self._seed = seed
        self.history = History()
        self._programs: list[Program] = []
        self._errors: list[str] = []
        self._is_closed = False
        self._cleanup = ExitStack()

    def start(self) -> None:
        """Start the relays, the programs and the observer."""
        stage, network = self._stage, self._stage.network
        log = logging.FileHandler(stage.folder / "clients.log")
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
                message = json.loads(line) if line.endswith(b"\n") else {}
                if message.get("type") == "change":
                    events = {event["key"]: _record(event) for event in message["events"]}
                    order.append(Change(message["revision"], events, time.monotonic()))

    # --- the end ---------------------------------------------------------------------------------

    def missing(self) -> list[str]:
        """Return what the run must still achieve before a pass means anything."""
        return achievements.missing(self.history, {program.runtime.name: program.relay.losses for program in self._programs})

    def judge(self) -> list[str]:
        """Stop the programs after the last fault, and return the first violations."""
        for program in self._programs:
            program.is_stopping = True
        found = []
        if not _wait(lambda: all(program.is_idle for program in self._programs)):
            found.append(f"a call has not returned: {[str(call) for call in self.history.calls if call.ended_at == model.inf]}")
        # If these waits fail, the model names the keys or the watch.
        _wait(self._have_leases_ended)
        if _wait(self._write_last_key):
            last_revision = self.history.calls[-1].result
            watches = [self.history.order, *(program.watched for program in self._programs)]
            _wait(lambda: all(watch and watch[-1].revision >= last_revision for watch in watches))
            # A delayed request can still arrive, so compare only the changes up to the last key.
            order, *watched = [[change for change in watch if change.revision <= last_revision] for watch in watches]
            names = [f"the {program.runtime.name} program" for program in self._programs]
            self.history = History(self.history.calls, order, dict(zip(names, watched, strict=True)))
            found += islice(model.violations(self.history), _SHOWN_COUNT)
        else:
            found.append("the last write of the programs has not succeeded")
        found += self._errors + [error for program in self._programs for error in program.errors]
        if missing := self.missing():
            found.append(f"the run has achieved too little, because it had no: {', '.join(missing)}")
        return found

    def _have_leases_ended(self) -> bool:
        reply = random.choice(self._stage.nodes).ask("GET", f"/v1/kv?prefix={model.PREFIX}")
        return reply is not None and reply.status == 200 and all(pair["lease"] is None for pair in reply.json()["kvs"])

    def _write_last_key(self) -> bool:
        call = new_call("put", "the run", put=(model.PREFIX + "end",))
        self.history.calls.append(call)
        reply = random.choice(self._stage.nodes).ask("PUT", f"/v1/kv/{call.put[0]}", str(call.number).encode())
        call.ended_at = time.monotonic()
        if reply is not None and reply.status in (200, 201):
            call.outcome, call.result = model.OK, reply.json()["revision"]
        return call.outcome == model.OK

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
        """Write one JSON line for each call, and for each change that the observer or a program has received."""
        watches = {"the observer": self.history.order} | {program.runtime.name: program.watched for program in self._programs}
        with path.open("w", encoding="utf-8") as file:
            file.writelines(json.dumps(vars(call)) + "\n" for call in self.history.calls)
            for name, watch in watches.items():
                file.writelines(json.dumps({"watch": name, **change._asdict()}) + "\n" for change in watch)

    def close(self) -> None:
        """Close the clients. The threads of the event loops end with the process."""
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
