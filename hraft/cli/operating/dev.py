"""`hraft dev`: a cluster of three nodes in one terminal, to try hraft and to develop applications."""

import os
import shutil
import signal
import socket
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from queue import SimpleQueue
from tempfile import TemporaryDirectory
from threading import Thread
from typing import NoReturn

import click

from hraft.cli.session import terminating_signals
from hraft.errors import HraftError, printable
from hraft.operating_system import shell
from hraft.operating_system.processes import allow_reading_in_background
from hraft.server.local.node_process import NodeProcess
from hraft.storage.directory import has_data

NODES_COUNT = 3
FIRST_HTTP_PORT, FIRST_RAFT_PORT = 11000, 12000
#: If a port is in use, the port this much higher is tried next. The ports in between are skipped, because nodes that are started
#: by hand often use them.
_PORTS_STEP = 100
_LAST_PORT = 65535
#: The polling interval for user input and for nodes that have exited.
_LOOK_SECONDS = 0.2


@click.command()
@click.argument("directory", required=False, type=click.Path(file_okay=False, path_type=Path))
@click.option(
    "--port",
    type=click.IntRange(1, _LAST_PORT - 2 * NODES_COUNT + 1),
    help=f"HTTP port of the first node.  [default: {FIRST_HTTP_PORT}, or a free one]",
)
def dev(directory: Path | None, port: int | None) -> None:
    """Run three nodes on this machine until Ctrl-C.

    The nodes keep their data and logs in DIRECTORY. By default they use a temporary directory, which is deleted at the end.

    To run a cluster for each of your projects, give each its own --port. The nodes then use that port and the next five, and the
    command fails if one of them is in use.
    """
    try:
        _run(directory, port)
    except HraftError as error:
        raise click.ClickException(str(error)) from error


def _run(directory: Path | None, port: int | None) -> None:
    for number in terminating_signals():
        if signal.getsignal(number) == signal.SIG_DFL:  # Ignored signals stay ignored, as `nohup` requires.
            signal.signal(number, _exit)
    allow_reading_in_background()
    is_temporary = directory is None
    with ExitStack() as stack:
        if directory is None:
            directory = Path(stack.enter_context(TemporaryDirectory(prefix="hraft-dev-")))
        directory.mkdir(parents=True, exist_ok=True)
        _check_first_node(directory)
        ports = _usual_ports(stack) if port is None else _ports_from(port, stack)
        nodes = _create_nodes(directory, ports[:NODES_COUNT], ports[NODES_COUNT:])
        stack.callback(_stop, nodes)
        try:
            _start(nodes)
            _explain(nodes, is_temporary)
            _watch(nodes)
        except KeyboardInterrupt:
            click.echo("\nStopping all nodes.")


def _exit(number: int, frame: object) -> NoReturn:
    """Handle a signal by raising SystemExit, so that the nodes are stopped and their temporary directory is deleted."""
    sys.exit(128 + number)


def _check_first_node(directory: Path) -> None:
    """Raise HraftError if node 0 would create a second cluster, and would pause because the other nodes dial it."""
    first = directory / "node0"
    if not first.exists() and any(has_data(str(directory / f"node{number}")) for number in range(1, NODES_COUNT)):
        raise HraftError(
            f"{printable(str(first))} is missing, but the other nodes have data, and expect node0 to be a member. "
            "Put that directory back; or, for a new cluster, delete the other nodes' directories; or start the other nodes by "
            "hand, and replace node0: docs/operate/split-brain.md#a-first-node-without-its-data"
        )


def _usual_ports(stack: ExitStack) -> list[int]:
    """Reserve and return the nodes' HTTP ports, followed by their Raft ports. Where a default is in use, choose another port."""
    defaults = [first + number for first in (FIRST_HTTP_PORT, FIRST_RAFT_PORT) for number in range(NODES_COUNT)]
    ports = [_reserve_free_port(port, stack) for port in defaults]
    if ports[0] != FIRST_HTTP_PORT:
        click.echo(f"Port {FIRST_HTTP_PORT} is in use, so clients need the endpoints below to reach this cluster.", err=True)
    return ports


def _ports_from(first_port: int, stack: ExitStack) -> list[int]:
    """Like `_usual_ports`, but reserve consecutive ports, and raise HraftError if one is in use."""
    ports = list(range(first_port, first_port + 2 * NODES_COUNT))
    for port in ports:
        try:
            _reserve_port(port, stack)
        except OSError as error:
            way_out = f"the cluster needs the ports {ports[0]} to {ports[-1]}, so choose another --port"
            raise HraftError(f"cannot listen on localhost:{port}: {os.strerror(error.errno or 0).lower()}; {way_out}") from error
    return ports


def _create_nodes(directory: Path, http_ports: list[int], raft_ports: list[int]) -> list[NodeProcess]:
    """Return the nodes, not yet started."""
    nodes = []
    for number, (http_port, raft_port) in enumerate(zip(http_ports, raft_ports, strict=True)):
        data = directory / f"node{number}"
        others = ",".join(f"localhost:{port}" for port in http_ports if port != http_port)
        # On the first run, node 0 creates the cluster, so it gets no --join. On a restart, every node gets --join, because the
        # ports of the other nodes may have changed.
        join = ["--join", others] if number or data.exists() else []
        nodes.append(NodeProcess(data, "--id", data.name, *join, http_port=http_port, raft_port=raft_port))
    return nodes


def _reserve_free_port(usual_port: int, stack: ExitStack) -> int:
    """Reserve and return a free port, preferably `usual_port`."""
    for port in range(usual_port, 2**15, _PORTS_STEP):
        try:
            _reserve_port(port, stack)
            return port
        except OSError as error:
            reason = error.strerror
    raise HraftError(f"cannot find a free port on localhost: {reason}")


def _reserve_port(port: int, stack: ExitStack) -> None:
    """Check that a TCP port is free, and bind the UDP port with the same number until `stack` is closed. Raises OSError.

    The UDP socket reserves the port number. It keeps a second `hraft dev` from choosing the TCP port while the node is still
    starting or has been killed. Otherwise the nodes of the second `hraft dev` could join this cluster.
    """
    with ExitStack() as attempt:
        attempt.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind(("localhost", port))
        socket.create_server(("localhost", port)).close()
        stack.enter_context(attempt.pop_all())


def _start(nodes: list[NodeProcess]) -> None:
    click.echo(f"Starting {len(nodes)} nodes in {printable(str(nodes[0].directory.parent))}")
    for node in nodes:
        node.launch()
    for node in nodes:
        node.wait_until_started()


def _explain(nodes: list[NodeProcess], is_temporary: bool) -> None:
    click.echo()
    for node in nodes:
        click.echo(f"  {node.directory.name}  {node.url}  (process {node.pid})")
    click.echo("\nFor the dashboard, open one of these addresses in a browser.")
    if is_temporary:
        click.echo("The data is deleted when this command ends; `hraft dev DIR` keeps its data.")
    activation, hraft = _how_to_call()
    commands = shell.sequence(f"{hraft} put greeting hello", f"{hraft} get greeting", f"{hraft} status")
    click.echo(
        f"\nIn another terminal:\n{activation}"
        f"  {shell.assignment('HRAFT_ENDPOINTS', ','.join(node.url for node in nodes))}\n"
        f"  {commands}\n\n"
        "To kill a node, type its number and press Enter. Type it again to start the node.\n"
        "Press Ctrl-C to stop all nodes."
    )


def _how_to_call() -> tuple[str, str]:
    """Return how to run `hraft` in a new shell: a line that activates the virtual environment, and the command to type.

    The line is empty if no activation is needed.
    """
    programs, found = Path(sys.prefix, shell.PROGRAMS_FOLDER), shutil.which("hraft")
    # pipx and uv put a symlink to the program into a directory on every shell's PATH, so no activation is needed.
    is_global = found is not None and Path(found).parent != programs and Path(found).resolve().parent == programs.resolve()
    if not is_global and (programs / "activate").exists() and (programs / f"hraft{shell.PROGRAM_SUFFIX}").exists():
        return f"  {printable(shell.activation(programs))}\n", "hraft"
    return "", "hraft" if found else f"{printable(shell.program(sys.executable))} -m hraft"


def _watch(nodes: list[NodeProcess]) -> NoReturn:
    """Kill and start nodes as the user types their numbers, and report nodes that have ended."""
    running = set(range(len(nodes)))
    typed = SimpleQueue[bytes]()
    if sys.stdin is not None:
        Thread(target=_read, args=(sys.stdin.fileno(), typed), daemon=True).start()
    while True:
        time.sleep(_LOOK_SECONDS)
        for word in [] if typed.empty() else typed.get().split():
            number = int(word) if word.isdigit() else -1
            if number not in range(len(nodes)):
                click.echo(f"Type a number from 0 to {len(nodes) - 1}.")
            elif number in running:
                nodes[number].kill()
            else:
                nodes[number].start()
                running.add(number)
                click.echo(f"node{number} is running again.")
        for number in [each for each in running if nodes[each].pid is None]:
            running.remove(number)
            click.echo(f"node{number} was killed. Type {number} and press Enter to start it again.")


def _read(descriptor: int, typed: SimpleQueue[bytes]) -> None:
    """Put the user's input into the queue `typed`, until end of file.

    This runs in a thread, because that is the only way to wait for input on Windows.
    """
    while True:
        try:
            data = os.read(descriptor, 1024)
        # Reading the terminal fails while this process is a background job. Keep trying, because it works again after `fg`.
        except OSError:
            time.sleep(_LOOK_SECONDS)
            continue
        if not data:
            return
        typed.put(data)
        time.sleep(_LOOK_SECONDS)  # Throttle reading, so that endless input does not quickly fill the memory.


def _stop(nodes: list[NodeProcess]) -> None:
    """Stop all nodes gracefully. Further signals are ignored, because an interruption would end the nodes as in a crash."""
    for number in terminating_signals():
        signal.signal(number, signal.SIG_IGN)
    for node in nodes:
        node.terminate()
    for node in nodes:
        node.stop()
