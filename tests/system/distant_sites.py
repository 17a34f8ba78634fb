"""Real nodes with TLS in several sites, connected by TCP proxies on loopback that delay data or hold it back.

Each node advertises the ports of its proxies. A proxy cannot read the sender from an encrypted connection, so the nodes of each
site connect from a loopback address of their own. Connections from 127.0.0.1, such as those of the test, belong to no site.
"""

import asyncio
import ssl
import sys
from contextlib import suppress
from functools import partial
from threading import Thread

from tests.support import certificates
from tests.support.ports import free_ports
from tests.support.processes import PATIENCE_SECONDS, TWIST, Node, ProcessCluster

ROUND_TRIP_SECONDS = {frozenset("ab"): 0.03, frozenset("bc"): 0.08, frozenset("ac"): 0.1}
_ADDRESSES = {"a": "127.0.0.2", "b": "127.0.0.3", "c": "127.0.0.4"}
_SITES = {address: site for site, address in _ADDRESSES.items()}
#: Runs `twist` of any release. hraft has no option for the source address of its connections.
_TWIST_IN_SITE = """
import os, runpy, socket

def connect_ex(self, address, connect=socket.socket.connect_ex):
    # Twisted calls this method twice for each connection.
    if self.family == socket.AF_INET and self.getsockname()[1] == 0:
        self.bind((os.environ["SITE_ADDRESS"], 0))
    return connect(self, address)

socket.socket.connect_ex = connect_ex
runpy.run_module("twisted", run_name="__main__", alter_sys=True)
"""


class Sites:
    """The sites a, b and c of one cluster. The proxies run in a separate thread."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self.cluster = cluster
        self.site_of: dict[Node, str] = {}
        #: The site that is cut off. Its connections to other sites stall, and are neither refused nor closed.
        self.cut_off: str | None = None
        #: If True, the proxies close connections that belong to no site. If False, they forward them without delays or cuts.
        self.accepts_only_nodes = False
        self._join_addresses: list[str] = []
        self._servers: list[asyncio.Server] = []
        self._connections: set[asyncio.Task] = set()
        files = certificates.node("localhost", "127.0.0.1")
        cluster.certificates_of = lambda _: [f"--cert={files.certificate}", f"--key={files.key}", f"--cacert={certificates.ca()}"]
        cluster.context = ssl.create_default_context(cafile=certificates.ca())
        cluster.twist = [sys.executable, "-c", _TWIST_IN_SITE, *cluster.twist[len(TWIST) :]]
        self._loop = asyncio.new_event_loop()
        self._thread = Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def add(self, name: str, site: str, *options: str) -> Node:
        """Add a node without starting it."""
        node = self.cluster.node("--id", name, *options)
        http_address = self._call(self._listen(site, node.http_port))
        raft_address = self._call(self._listen(site, node.raft_port))
        node.options += ("--haddr-adv", http_address, "--raddr-adv", raft_address)
        node.under = ("env", f"SITE_ADDRESS={_ADDRESSES[site]}")
        # The log names the advertised address, and not the address that `Node` expects.
        node.says_started = lambda: "hraft started successfully" in node.log_of_process()
        self._join_addresses.append(http_address)
        self.site_of[node] = site
        return node

    def start(self) -> None:
        """Start all nodes for the first time. They need the option --bootstrap-expect."""
        for node in self.cluster.nodes:
            node.options += ("--join", ",".join(self._join_addresses))
            node.start()
        for node in self.cluster.nodes:
            node.wait_until_started()

    def nodes_in(self, site: str) -> list[Node]:
        """Return the nodes of a site."""
        return [node for node in self.cluster.nodes if self.site_of[node] == site]

    def endpoints_for(self, site: str) -> dict[Node, str]:
        """Return the URL at which the programs of a site reach each node, with the delays and cuts between their sites."""
        return {
            node: f"https://{self._call(self._listen(node_site, node.http_port, site))}"
            for node, node_site in self.site_of.items()
        }

    def close(self) -> None:
        """Stop the nodes and the proxies."""
        self.cluster.close()
        self._call(self._stop())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def _call(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(PATIENCE_SECONDS)

    async def _stop(self):
        for server in self._servers:
            server.close()
        self.cut_off = None
        await asyncio.gather(*self._connections)

    async def _listen(self, site, target_port, source=None):
        [port] = free_ports(1)
        self._servers.append(await asyncio.start_server(partial(self._forward, site, target_port, source), "127.0.0.1", port))
        return f"127.0.0.1:{port}"

    async def _forward(self, site, port, source, reader, writer):
        self._connections.add(asyncio.current_task())
        source = source or _SITES.get(writer.get_extra_info("peername")[0])
        if source is None and self.accepts_only_nodes:
            writer.close()
            return
        link = frozenset((site, source or site))
        with suppress(OSError):
            await self._wait_for(link)
            node_reader, node_writer = await asyncio.open_connection("127.0.0.1", port)
            await asyncio.gather(self._copy(link, reader, node_writer), self._copy(link, node_reader, writer))
        writer.close()

    async def _copy(self, link, reader, writer):
        """Forward one direction of a connection. Reading continues during a delay, so that delays do not add up."""
        delay_seconds = ROUND_TRIP_SECONDS.get(link, 0) / 2
        queue = asyncio.Queue()
        delivery = asyncio.create_task(self._deliver(link, queue, writer))
        with suppress(OSError):
            while data := await reader.read(65536):
                queue.put_nowait((self._loop.time() + delay_seconds, data))
        queue.put_nowait((self._loop.time() + delay_seconds, b""))
        await delivery

    async def _deliver(self, link, queue, writer):
        while True:
            due, data = await queue.get()
            await asyncio.sleep(due - self._loop.time())
            await self._wait_for(link)
            if not data or writer.is_closing():
                writer.close()
                return
            writer.write(data)

    async def _wait_for(self, link):
        while len(link) == 2 and self.cut_off in link:
            await asyncio.sleep(0.05)
