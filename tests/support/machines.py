"""Whole nodes (`HraftService`) with real directories, on machines with a simulated clock and network.

Unlike the simulator's worlds, these nodes go through the start of `twist hraft`: its options, `--join` and the checks.
"""

from __future__ import annotations

import re
from contextlib import ExitStack
from functools import partial
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

from twisted.internet import error
from twisted.internet.address import IPv4Address
from twisted.internet.defer import succeed
from twisted.internet.task import Clock, Cooperator
from twisted.internet.testing import AccumulatingProtocol, StringTransport
from twisted.python.failure import Failure

from hraft.server.options import parse_options
from hraft.server.service import HraftService
from tests.support.simulated_thread import SimulatedThread

HTTP_PORT, RAFT_PORT = 11000, 12000
_LATENCY_SECONDS = 0.001


class _Thread(SimulatedThread):
    def __init__(self, reactor, name):
        super().__init__(reactor)

    call_briefly = SimulatedThread.__call__
    stop = SimulatedThread.die


class _End(StringTransport):
    """One end of a connection. `process` is None for a client outside of the nodes."""

    def __init__(self, clock, process, protocol):
        super().__init__(lenient=True)
        self._clock, self._process, self._protocol = clock, process, protocol
        self.other = None
        self._is_lost = False

    def write(self, data):
        if not self.disconnecting:
            self._clock.callLater(_LATENCY_SECONDS, self.other.receive, bytes(data))

    def writeSequence(self, pieces):
        self.write(b"".join(pieces))

    def loseConnection(self):
        self.disconnecting = True
        for end in (self, self.other):
            self._clock.callLater(_LATENCY_SECONDS, end.lose)

    abortConnection = loseConnection

    @property
    def _is_read(self):
        return not self._is_lost and (self._process is None or self._process.is_running)

    def receive(self, data):
        if self._is_read:
            self._protocol.dataReceived(data)

    def lose(self):
        if self._is_read:
            self._is_lost = True
            self._protocol.connectionLost(Failure(error.ConnectionDone()))


class Process:
    """One run of a node, and its reactor. `last_words` is the reason if the node has ended by itself."""

    def __init__(self, network, host):
        self._network, self.host = network, host
        self.seconds = network.clock.seconds
        self.is_running = True
        self.last_words = ""
        self.service = None
        self.factories = {}
        self.ends = []

    def callLater(self, seconds, function, *arguments, **keywords):
        return self._network.clock.callLater(seconds, lambda: self.is_running and function(*arguments, **keywords))

    def connectTCP(self, host, port, factory, timeout=30, bindAddress=None):
        address = IPv4Address("TCP", host, port)

        def fail(reason):
            factory.clientConnectionFailed(None, Failure(reason))

        def connect():
            if not self._network.connect(self, host, port, lambda: factory.buildProtocol(address)):
                fail(error.ConnectionRefusedError())

        def stop():
            if pending.active():
                pending.cancel()

        if (self.host, host) in self._network.cuts:
            pending = self.callLater(timeout, fail, error.TimeoutError())
        else:
            pending = self.callLater(_LATENCY_SECONDS, connect)
        connector = SimpleNamespace(stopConnecting=stop, getDestination=lambda: address)
        factory.startedConnecting(connector)
        return connector

    def listen(self, where, factory, *_):
        self.factories[where.port] = factory
        return SimpleNamespace(port=where.port, stop=lambda: succeed(None))

    def kill(self, last_words=""):
        if self.is_running:
            self.is_running, self.last_words = False, last_words
            for end in self.ends:
                end.loseConnection()
            self.service._directory.close()


class Network(ExitStack):
    """The machines. No connection can be made from the first to the second host of a pair in `cuts`, and nothing reports that."""

    def __init__(self, seed=""):
        super().__init__()
        chance = Random(seed)
        self.enter_context(patch("hraft.server.service.Random", lambda: Random(chance.random())))
        self.enter_context(patch("os.urandom", chance.randbytes))  # The ids of clusters and processes.
        self.clock = Clock()
        self.cuts = set()
        #: The last process of each host.
        self.processes = {}
        self.enter_context(patch("hraft.server.service.listen", Process.listen))
        self.enter_context(patch("hraft.server.service.WorkerThread", _Thread))
        # treq sends the body of a request with this function, which uses the global reactor.
        cooperator = Cooperator(scheduler=partial(self.clock.callLater, 0))
        self.enter_context(patch("twisted.internet.task.cooperate", cooperator.cooperate))

    def start(self, host, directory, *options):
        """Run `twist hraft` on a host, which is an IP address."""
        process = self.processes[host] = Process(self, host)
        words = ["--haddr", f"{host}:{HTTP_PORT}", "--raddr", f"{host}:{RAFT_PORT}", *options, str(directory)]
        process.service = HraftService(process, parse_options(words), halt=process.kill)
        self.callback(process.kill)
        process.service.startService()
        return process

    def run(self, seconds):
        end = self.clock.seconds() + seconds
        while self.clock.calls and (due := min(call.getTime() for call in self.clock.calls)) <= end:
            self.clock.advance(max(0.0, due - self.clock.seconds()))
        self.clock.advance(max(0.0, end - self.clock.seconds()))

    def connect(self, process, host, port, build_protocol):
        """Return whether the connection was accepted."""
        server = self.processes.get(host)
        is_listening = server is not None and server.is_running and port in server.factories
        accepted = server.factories[port].buildProtocol(IPv4Address("TCP", "10.0.0.99", 1)) if is_listening else None
        if accepted is None:
            return False
        protocol = build_protocol()
        near, far = _End(self.clock, process, protocol), _End(self.clock, server, accepted)
        near.other, far.other = far, near
        server.ends.append(far)
        if process is not None:
            process.ends.append(near)
        accepted.makeConnection(far)
        protocol.makeConnection(near)
        return True

    def send(self, host, method, path):
        """Send a request without a body. The `data` of the result collects the response."""
        client = AccumulatingProtocol()
        if self.connect(None, host, HTTP_PORT, lambda: client):
            client.transport.write(f"{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n".encode())
        return client

    def writing_clusters(self, seconds):
        """Write at each node, and return the names of the clusters that acknowledge that within this time."""
        clients = [self.send(host, "PUT", "/v1/kv/probe") for host in self.processes]
        self.run(seconds)
        acknowledged = [client.data for client in clients if client.data.startswith(b"HTTP/1.1 20")]
        return {re.search(rb"X-Hraft-Cluster: (\w+)", response)[1] for response in acknowledged}
