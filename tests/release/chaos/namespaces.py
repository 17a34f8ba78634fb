"""Run each node in its own network namespace, with a bridge, veth pairs, nftables for packet loss and tbf for bandwidth.

The network of the machine is not changed: the bridge is in a namespace as well, and clients enter it to create sockets. Needs
root, iproute2 and nftables.
"""

import ctypes
import os
import shutil
import socket
import subprocess
from contextlib import suppress
from pathlib import Path

from tests.release.chaos.links import LOSS_PERCENT, Conditions, Place
from tests.release.chaos.security import Security, Users

_CLONE_NEWNET = 0x40000000
_NAMES = "hraft-chaos-"
_SUBNET = "10.77.0."
HUB = _SUBNET + "254"
_HTTP_PORT, _RAFT_PORT = 11000, 12000
#: Sufficient for heartbeats; under full load, packets are queued and then lost.
_SLOW = ("root", "tbf", "rate", "1mbit", "burst", "10kb", "latency", "300ms")


def _run(*command: str, text: str | None = None) -> None:
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=60)
    if done.returncode:
        raise OSError(f"{' '.join(command)}: {done.stderr.strip() or done.returncode}")


def _remaining_namespaces() -> list[str]:
    """Remove namespaces of earlier runs that were killed."""
    found = []
    for path in Path("/run/netns").glob(_NAMES + "*") if Path("/run/netns").is_dir() else ():
        pid = path.name.removeprefix(_NAMES).partition("-")[0]
        if pid.isdigit() and not Path("/proc", pid).exists():
            found.append(path.name)
    return found


def missing() -> str | None:
    """Return why network namespaces are impossible here; None if they work."""
    for program in ("ip", "tc", "nft"):
        if shutil.which(program) is None:
            return f"{program} is not installed (on Debian: apt-get install iproute2 nftables)"
    network: Namespaces | None = None
    try:
        network = Namespaces()
        network.add("probe")
        network.apply(Conditions(cuts=frozenset({("probe", "probe")}), slow=frozenset({"probe"})))
        network.new_socket().close()
    except OSError as error:
        return f"network namespaces are not permitted here: {error}"
    finally:
        if network is not None:
            network.close()
    return None


class Namespaces:
    """A `Network` of namespaces. At most 250 nodes."""

    kind = "network namespaces"
    security: Security | None = None
    users: Users | None = None

    def __init__(self) -> None:
        self._prefix = f"{_NAMES}{os.getpid()}-"
        self._hub = self._prefix + "hub"
        self._names: list[str] = []
        self._slow: frozenset[str] = frozenset()
        self._setns = ctypes.CDLL(None, use_errno=True).setns
        self._made: list[str] = []
        self._hub_fd = self._home_fd = -1
        for name in _remaining_namespaces():
            with suppress(OSError):  # Another run has found and removed it as well.
                _run("ip", "netns", "del", name)
        try:
            self._namespace(self._hub)
            # Without an address of its own, a bridge takes the lowest one of its ports, which changes as nodes come and go.
            _run("ip", "-n", self._hub, "link", "add", "bridge", "address", "02:00:00:00:00:01", "type", "bridge")
            _run("ip", "-n", self._hub, "addr", "add", HUB + "/24", "dev", "bridge")
            _run("ip", "-n", self._hub, "link", "set", "bridge", "up")
            self._home_fd = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
            self._hub_fd = os.open(f"/run/netns/{self._hub}", os.O_RDONLY)
        except BaseException:
            self.close()
            raise

    def _namespace(self, name: str) -> None:
        _run("ip", "netns", "add", name)
        self._made.append(name)
        _run("ip", "-n", name, "link", "set", "lo", "up")

    def _address(self, name: str) -> str:
        return f"{_SUBNET}{self._names.index(name) + 1}"

    def add(self, name: str) -> Place:
        """Create a namespace for another node."""
        self._names.append(name)
        space, wire, address = self._prefix + name, f"v{len(self._names)}", self._address(name)
        self._namespace(space)
        _run("ip", "-n", self._hub, "link", "add", wire, "type", "veth", "peer", "name", "eth0", "netns", space)
        _run("ip", "-n", self._hub, "link", "set", wire, "master", "bridge", "up")
        _run("ip", "-n", space, "addr", "add", address + "/24", "dev", "eth0")
        _run("ip", "-n", space, "link", "set", "eth0", "up")
        options = ("--haddr", f"{address}:{_HTTP_PORT}", "--raddr", f"{address}:{_RAFT_PORT}")
        return Place(options, ("ip", "netns", "exec", space), address, _HTTP_PORT)

    def apply(self, conditions: Conditions) -> None:
        """Replace all rules of a node atomically."""
        for name in self._names:
            rules = [f"ip saddr {self._address(source)} drop" for source, to in sorted(conditions.cuts) if to == name]
            if name in conditions.lossy:
                rules.append(f"ip saddr != {HUB} ip saddr {_SUBNET}0/24 numgen random mod 100 < {LOSS_PERCENT} drop")
            begin = ["flush ruleset", "table ip chaos {", "chain input {", "type filter hook input priority 0"]
            text = "\n".join([*begin, *rules, "}", "}", ""])
            _run("ip", "netns", "exec", self._prefix + name, "nft", "-f", "-", text=text)
        for name in conditions.slow - self._slow:
            _run("tc", "-n", self._prefix + name, "qdisc", "add", "dev", "eth0", *_SLOW)
        for name in self._slow - conditions.slow:
            _run("tc", "-n", self._prefix + name, "qdisc", "del", "dev", "eth0", "root")
        self._slow = conditions.slow

    def new_socket(self) -> socket.socket:
        """Create a socket in the namespace; it stays there."""
        self._enter(self._hub_fd)
        try:
            return socket.socket()
        finally:
            self._enter(self._home_fd)

    def dial(self, place: Place, seconds: float) -> socket.socket:
        made = self.new_socket()
        try:
            made.settimeout(seconds)
            made.connect((place.http_host, place.http_port))
        except OSError:
            made.close()
            raise
        return made

    def _enter(self, descriptor: int) -> None:
        if self._setns(descriptor, _CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "setns")

    def close(self) -> None:
        while self._made:
            name = self._made.pop()
            subprocess.run(["ip", "netns", "del", name], capture_output=True, timeout=30)
        for descriptor in (self._hub_fd, self._home_fd):
            if descriptor >= 0:
                os.close(descriptor)
        self._hub_fd = self._home_fd = -1
