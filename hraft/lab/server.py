"""A replicated key-value store around the class `Raft` of a lab file. Each process is one node of a cluster on localhost.

    python server.py raft.py n1

A write takes this path through the file:

1. `Api` receives the HTTP request, and `Server.write` passes the change to the leader's Raft as a command.
2. The Raft saves the command with `Disk`, and sends it to the other nodes in the AMP command `Deliver`.
3. When the Raft has committed the command, `Server.apply_committed` changes the keys, and the client gets its response.

Twisted's event loop, the reactor, runs one function at a time. So the code needs no threads, and no locks between them.
"""

import argparse
import json
import os
import runpy
import signal
import sqlite3
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, replace
from pathlib import Path
from random import Random
from typing import Any
from uuid import uuid4

from klein import Klein
from twisted.internet import defer, error, protocol, task
from twisted.internet import reactor as default_reactor
from twisted.protocols import amp
from twisted.web.pages import errorPage
from twisted.web.server import Request, Site

from hraft import lab

reactor: Any = default_reactor  # Type checkers cannot see the reactor's methods.

HOST = "127.0.0.1"
HEARTBEAT_INTERVAL_SECONDS = 0.1
ELECTION_TIMEOUT_SECONDS = (1, 2)
WRITE_TIMEOUT_SECONDS = 5
# An AMP value holds at most 65,535 bytes. A write is encoded as JSON again in a message, which can double the write's size.
# So these two limits keep a message at about 25 * 2,000 bytes.
WRITE_BYTES = 1000
ENTRIES_PER_MESSAGE = 25

#: The method of the Raft that handles each kind of message.
HANDLERS = {
    "RequestVote": "on_request_vote",
    "RequestVoteResponse": "on_request_vote_response",
    "AppendEntries": "on_append_entries",
    "AppendEntriesResponse": "on_append_entries_response",
}


class StartError(Exception):
    """The node cannot start with the given arguments."""


class Disk:
    """A node's term, vote and log, in a JSON-lines file that only grows.

    Each line has the term, the vote, an index, and the entries that replace the log from that index on.
    """

    def __init__(self, directory: Path, name: str, nodes_count: int) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        # SQLite stores nothing here. It provides a file lock that works on every system, and that ends with the process.
        self.lock = sqlite3.connect(directory / f"{name}.lock", timeout=0)
        try:
            self.lock.execute("BEGIN EXCLUSIVE")
        except sqlite3.OperationalError:
            raise StartError(f"{name} is already running in {directory}; stop that process, or start another node") from None

        # The name of an empty file records the cluster's size. A majority of another size could lack committed writes.
        for marker in directory.glob("nodes-[1-9]"):
            if marker.name != f"nodes-{nodes_count}":
                raise StartError(f"{directory} was created with --nodes {marker.name[-1]}; pass that number, or another --dir")
        (directory / f"nodes-{nodes_count}").touch()

        self.term = 0
        self.voted_for: str | None = None
        self.log = [lab.Entry(0, None)]
        self.file = (directory / f"{name}.jsonl").open("ab+")
        self.load()
        # A new file survives a power failure only after its directory has been synced.
        for path in (directory, directory.parent):
            with suppress(PermissionError):  # Windows cannot open a directory.
                descriptor = os.open(path, os.O_RDONLY)
                os.fsync(descriptor)
                os.close(descriptor)

    def load(self) -> None:
        """Read the file. Drop a last line that a crash has cut short: its save never returned, so no node relies on it."""
        self.file.seek(0)
        content = self.file.read()
        *lines, cut_line = content.split(b"\n")
        for number, line in enumerate(lines, start=1):
            try:
                saved = json.loads(line)
                self.term, self.voted_for = saved["term"], saved["voted_for"]
                self.log[saved["index"] :] = [lab.Entry(**entry) for entry in saved["entries"]]
            except ValueError, KeyError, TypeError:
                raise StartError(f"line {number} of {self.file.name} is damaged; start all nodes with a new --dir") from None
        self.file.truncate(len(content) - len(cut_line))
        os.fsync(self.file.fileno())

    def save(self, term: int, voted_for: str | None, log: list[lab.Entry]) -> None:
        """Append a line with the changes since the last save, and wait until the line is on the disk."""
        if (term, voted_for, log) == (self.term, self.voted_for, self.log):
            return
        # Find the first index at which the new log differs from the saved log.
        index = min(len(log), len(self.log))
        while log[:index] != self.log[:index]:
            index -= 1
        line = {"term": term, "voted_for": voted_for, "index": index, "entries": [asdict(entry) for entry in log[index:]]}
        self.file.write(json.dumps(line).encode() + b"\n")
        self.file.flush()
        os.fsync(self.file.fileno())
        self.term, self.voted_for, self.log = term, voted_for, list(log)


class Deliver(amp.Command):
    """Carries one Raft message, with its fields as JSON. Raft's response is a message of its own, so AMP sends no answer."""

    arguments = [(b"sender", amp.Unicode()), (b"kind", amp.Unicode()), (b"fields", amp.Unicode())]
    requiresAnswer = False


class Peer(protocol.ReconnectingClientFactory):
    """The connection to another node. Twisted reconnects whenever the connection is lost."""

    maxDelay: Any = 0.3  # In seconds.
    connection: Any = None

    def buildProtocol(self, address: object) -> Any:
        self.connection = amp.AMP()
        return self.connection

    def is_connected(self) -> bool:
        return self.connection is not None and self.connection.transport is not None


class Server(amp.CommandLocator):
    """Gives a Raft its network, disk and timers, and applies the committed commands to the keys."""

    def __init__(self, file: str, name: str, peer_names: list[str], disk: Disk) -> None:
        self.file, self.name, self.disk = file, name, disk
        self.peers = {peer_name: Peer() for peer_name in peer_names}
        self.keys: dict[str, str | None] = {}  # A deleted key has the value None.
        self.applied_index = 0
        self.leader_by_term: dict[int, str] = {}  # Lets a follower tell a client which node is the leader.
        #: For the id of each unfinished write, a Deferred that fires when the write has been applied.
        self.waiting: dict[str, defer.Deferred[None]] = {}
        self.election_timer: Any = None
        self.raft: Any = None

    def start(self, raft_class: type[lab.Node]) -> None:
        """Create the Raft with the state from the disk, and start the timers."""
        create_raft(self, raft_class)
        self.reset_election_timer()
        self.call(self.raft.on_start)
        task.LoopingCall(self.on_heartbeat_timer).start(HEARTBEAT_INTERVAL_SECONDS)

    def restore(self) -> None:
        self.raft.name, self.raft.peers = self.name, list(self.peers)
        self.raft.current_term, self.raft.voted_for, self.raft.log = self.disk.term, self.disk.voted_for, list(self.disk.log)
        self.raft.role, self.raft.commit_index = "follower", 0

    def persist(self) -> None:
        self.disk.save(self.raft.current_term, self.raft.voted_for, self.raft.log)

    def call(self, method: Callable[..., None], *arguments: object) -> None:
        """Call a method of the Raft, and act on what the method has changed. Every timer, message and write comes here."""
        raft = self.raft
        old_role, old_term, old_vote = raft.role, raft.current_term, raft.voted_for
        with exit_on_exception(self.file):
            method(*arguments)
            # A single node votes and wins in the same call, so a leader's role is printed after its vote.
            if raft.role != "leader" and (raft.role, raft.current_term) != (old_role, old_term):
                print(f"{self.name} is a {raft.role} in term {raft.current_term}")
            if raft.voted_for is not None and (raft.voted_for, raft.current_term) != (old_vote, old_term):
                print(f"{self.name} votes for {raft.voted_for}")
            if raft.role == "leader" and (raft.role, raft.current_term) != (old_role, old_term):
                print(f"{self.name} is a leader in term {raft.current_term}")
            if old_role == "leader" and raft.role != "leader":
                self.reset_election_timer()  # A deposed leader gives the new leader a full timeout to send a heartbeat.
            if old_role != "leader" and raft.role == "leader":
                self.propose_empty_change()
            self.apply_committed()

    def propose_empty_change(self) -> None:
        # A leader commits the entries of earlier terms only together with an entry of its own term (Section 5.4.2).
        # Without this empty change, the keys would be missing after a restart of all nodes, until the next write.
        self.raft.on_command(json.dumps({"id": uuid4().hex, "keys": {}}))

    # --- Timers ---

    def reset_election_timer(self) -> None:
        if self.election_timer is not None and self.election_timer.active():
            self.election_timer.cancel()
        self.election_timer = reactor.callLater(Random().uniform(*ELECTION_TIMEOUT_SECONDS), self.on_election_timer)

    def on_election_timer(self) -> None:
        self.reset_election_timer()
        if self.raft.role != "leader":
            self.call(self.raft.on_election_timeout)

    def on_heartbeat_timer(self) -> None:
        if self.raft.role == "leader":
            self.call(self.raft.on_heartbeat_timeout)

    # --- Messages ---

    def send(self, to: str, message: Any) -> None:
        """Send a message to a peer. Without a connection, the message is lost, which Raft tolerates."""
        kind = type(message).__name__
        if to not in self.peers or kind not in HANDLERS:
            raise TypeError(f"send(to, message) needs the name of another node and a message, and not {to!r} and {kind}")
        if kind == "AppendEntries":
            # The follower's response tells the leader how many entries have arrived, so the leader sends the rest later.
            message = replace(message, entries=message.entries[:ENTRIES_PER_MESSAGE])
        if self.peers[to].is_connected():
            self.peers[to].connection.callRemote(Deliver, sender=self.name, kind=kind, fields=json.dumps(asdict(message)))

    @Deliver.responder
    def receive(self, sender: str, kind: str, fields: str) -> dict[str, object]:
        """Pass a peer's message to the Raft. AMP requires a dictionary as the result, although it sends no answer."""
        if sender not in self.peers:
            return {}
        values = json.loads(fields)
        if kind == "AppendEntries":
            values["entries"] = [lab.Entry(**entry) for entry in values["entries"]]
            self.leader_by_term[values["term"]] = sender
        message_class = getattr(lab, kind)
        self.call(getattr(self.raft, HANDLERS[kind]), sender, message_class(**values))
        return {}

    # --- Writes ---

    async def write(self, keys: dict[str, str | None]) -> tuple[int, str]:
        """Send a change through the log, and wait until it is applied. Return the HTTP status and the text for the client."""
        if len(json.dumps(keys)) > WRITE_BYTES:
            return 413, f"a write may have at most {WRITE_BYTES} bytes as JSON\n"
        if self.raft.role != "leader":
            leader = self.leader_by_term.get(self.raft.current_term, "not known yet")
            return 503, f"{self.name} is not the leader; the leader is {leader}\n"
        # The write is recognized by an id. Its index would not do, because a later leader can put another entry there.
        write_id = uuid4().hex
        applied = self.waiting[write_id] = defer.Deferred()
        self.call(self.raft.on_command, json.dumps({"id": write_id, "keys": keys}))
        try:
            await applied.addTimeout(WRITE_TIMEOUT_SECONDS, reactor)
        except defer.TimeoutError:
            return 504, "the outcome is unknown: the write was not committed in time, but it may still be committed later\n"
        finally:
            self.waiting.pop(write_id, None)
        return 200, ""

    def apply_committed(self) -> None:
        """Apply the newly committed entries. All nodes apply the same entries in the same order, so they have the same keys."""
        if self.raft.commit_index >= len(self.raft.log):
            raise ValueError(f"commit_index is {self.raft.commit_index}, but the log ends at index {len(self.raft.log) - 1}")
        while self.applied_index < self.raft.commit_index:
            self.applied_index += 1
            entry = self.raft.log[self.applied_index]
            # A Raft may append no-op entries, which have no command.
            change: Any = {"id": None, "keys": {}} if entry.command is None else json.loads(entry.command)
            self.keys.update(change["keys"])
            summary = json.dumps(change["keys"]) if change["keys"] else "noop"
            print(f"{self.name} commits {self.applied_index}.{entry.term}:{summary}")
            if change["id"] in self.waiting:
                self.waiting.pop(change["id"]).callback(None)


class Api:
    """The HTTP API of hraftd."""

    app = Klein()

    def __init__(self, server: Server) -> None:
        self.server = server

    @app.route("/key/<path:key>", methods=["GET"])
    def get(self, request: Request, key: str) -> str:
        """Return this node's value of a key. The value is stale if the node has not yet applied the latest write."""
        request.setHeader("Content-Type", "application/json")
        return json.dumps({key: self.server.keys.get(key) or ""}, separators=(",", ":"))

    @app.route("/key", methods=["POST"])
    async def post(self, request: Any) -> str:
        """Set all keys of a JSON object in one write."""
        try:
            keys = json.load(request.content)
        except ValueError, RecursionError:
            keys = None
        if not isinstance(keys, dict) or not all(isinstance(value, str) for value in keys.values()):
            return respond(request, 400, 'the body must be a JSON object with strings as values, such as {"user1": "batman"}\n')
        status, text = await self.server.write(keys)
        return respond(request, status, text)

    @app.route("/key/<path:key>", methods=["DELETE"])
    async def delete(self, request: Request, key: str) -> str:
        status, text = await self.server.write({key: None})
        return respond(request, status, text)


def respond(request: Request, status: int, text: str) -> str:
    request.setResponseCode(status)
    request.setHeader("Content-Type", "text/plain")
    return text


class Utf8Site(Site):
    """An HTTP server that refuses a URL that is not UTF-8. Klein would print a traceback for such a URL."""

    def getResourceFor(self, request: Any) -> Any:
        try:
            b"/".join(request.postpath).decode()
        except UnicodeDecodeError:
            return errorPage(400, "Bad Request", "The URL must be UTF-8.")
        return super().getResourceFor(request)  # type: ignore[no-untyped-call]


@contextmanager
def exit_on_exception(file: str) -> Iterator[None]:
    """End the process if the block raises an exception, and show the lines of the Raft's file that have led to it."""
    try:
        yield
    except (Exception, SystemExit) as exception:
        frames = traceback.extract_tb(exception.__traceback__)
        raft_frames = [frame for frame in frames if frame.filename == file]
        if not raft_frames and not isinstance(exception, SyntaxError):  # The text of a SyntaxError already shows its line.
            raft_frames = frames[-1:]  # The exception comes from the server itself.
        lines = traceback.format_list(raft_frames[-5:]) + traceback.format_exception_only(exception)
        print("Error: an exception has ended the node.\n" + "".join(lines), end="", file=sys.stderr, flush=True)
        # The Raft may have changed only half of its state. So exit at once, as in a crash, before any message is sent.
        os._exit(1)


def create_raft(server: Server, raft_class: type[lab.Node]) -> None:
    """Set `server.raft` to a new Raft that uses the server's network, disk and timer."""

    class RealNode(lab.Node):
        """Replaces the three methods that a Raft inherits from `lab.Node` with the methods of the server."""

        send: Any = server.send
        persist: Any = server.persist
        reset_election_timer: Any = server.reset_election_timer

    class RealRaft(raft_class, RealNode):  # type: ignore[valid-type, misc]
        """Python looks for a method in the Raft's class first, and then in `RealNode`."""

    # A Raft may have an `__init__` that reads or overwrites the state. So the state is set both before and after that call.
    server.raft = object.__new__(RealRaft)
    server.restore()
    with exit_on_exception(server.file):
        server.raft.__init__()
    server.restore()


def exit_at_once(file: str) -> None:
    """Handle Ctrl-C. If a method of the Raft is running, perhaps in an endless loop, show its lines."""
    if frames := [frame for frame in traceback.extract_stack() if frame.filename == file]:
        os.write(2, "".join(["\nYour Raft was interrupted here:\n", *traceback.format_list(frames[-5:])]).encode())
    os._exit(0)


def serve(file: str, name: str, nodes_count: int, port: int, directory: str) -> None:
    """Run one node until Ctrl-C is pressed. Raises StartError."""
    if not 1 <= nodes_count <= 9:
        raise StartError(f"--nodes must be from 1 to 9, and not {nodes_count}")
    numbers = {f"n{number}": number for number in range(1, nodes_count + 1)}
    if name not in numbers:
        raise StartError(f"NAME must be one of {', '.join(numbers)}, and not {name!r}; --nodes sets the number of nodes")
    if not 0 <= port <= 65516:  # The AMP port of n9 is PORT + 19, and the highest port is 65535.
        raise StartError(f"--port must be from 0 to 65516, and not {port}")
    if not os.path.isfile(file):
        raise StartError(f"there is no file {file!r}; `hraft lab new --solved FILE` writes a complete Raft")
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]  # Show each line at once, also in a pipe.
    with exit_on_exception(file):
        raft_class = runpy.run_path(file).get("Raft")
    if not (isinstance(raft_class, type) and issubclass(raft_class, lab.Node)) or raft_class is lab.Node:
        raise StartError(f"{file!r} must define `class Raft(Node)`; `hraft lab new FILE` writes a file to start from")
    try:
        disk = Disk(Path(directory), name, nodes_count)
    except (OSError, sqlite3.Error) as problem:
        raise StartError(f"cannot keep data in {directory!r}: {problem}; pass another --dir") from None

    server = Server(file, name, [other for other in numbers if other != name], disk)
    http_port, amp_port = port + numbers[name], port + 10 + numbers[name]
    try:
        reactor.listenTCP(http_port, Utf8Site(Api(server).app.resource()), interface=HOST)  # type: ignore[no-untyped-call]
        reactor.listenTCP(amp_port, protocol.Factory.forProtocol(lambda: amp.AMP(locator=server)), interface=HOST)
    except error.CannotListenError as problem:
        raise StartError(f"cannot listen on port {problem.port}: {problem.socketError}; give all nodes another --port") from None
    for peer_name, peer in server.peers.items():
        reactor.connectTCP(HOST, port + 10 + numbers[peer_name], peer)
    print(f"{name} keeps its data in {os.path.abspath(directory)}")
    print(f"{name} serves http://localhost:{http_port}, and is a follower in term {disk.term}")
    if disk.term == 0:
        print(f"{name} has no saved state. If no leader appears, run `hraft lab check` on your Raft.")
    # Twisted's own handler of Ctrl-C would wait for ever if the Raft is in an endless loop.
    signal.signal(signal.SIGINT, lambda number, frame: exit_at_once(file))
    server.start(raft_class)
    reactor.run()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Run one node of a key-value store with your Raft.")
    parser.add_argument("file", metavar="FILE", help="the file with the class Raft")
    parser.add_argument("name", metavar="NAME", help="the name of this node: n1, n2, and so on")
    parser.add_argument("--nodes", type=int, default=3, help="the number of nodes in the cluster")
    parser.add_argument("--port", type=int, default=11100, help="node nK serves HTTP on PORT + K, and AMP on PORT + 10 + K")
    parser.add_argument("--dir", default="lab-data", help="the directory for the data of all nodes")
    options = parser.parse_args()
    try:
        serve(options.file, options.name, options.nodes, options.port, options.dir)
    except StartError as problem:
        parser.error(str(problem))
