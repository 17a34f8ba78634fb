"""Reports startup, status and watchdog signals to systemd, with the protocol of sd_notify(3)."""

import os
import socket
from collections.abc import Callable, MutableMapping

import msgspec
from twisted.application.service import Service
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import LoopingCall
from twisted.logger import Logger

from hraft.errors import printable

#: How often the state of the node is checked.
LOOK_SECONDS = 0.5
#: While the node is still waiting for other nodes at startup, each status check extends systemd's startup timeout by this time.
MORE_TIME_SECONDS = 30

_MICROSECONDS = 1_000_000
#: The exit reason is truncated to this size, because systemd ignores a notification of more than 4,096 bytes.
_REASON_BYTES = 4000

_log = Logger("hraft.server.systemd")


class SupervisorStatus(msgspec.Struct, frozen=True):
    """The state of a node, as reported to systemd.

    `is_started` is true once the node has logged its successful start, or has found out that it was removed.
    `is_working` is true while its liveness checks pass. `words` is the text that `systemctl status` shows.
    """

    is_started: bool
    is_working: bool
    words: str


class NotifySocket:
    """Sends notifications to systemd. `address` is the value of NOTIFY_SOCKET: a path, or an abstract name with a leading @."""

    def __init__(self, address: str) -> None:
        """Raises OSError or ValueError if the socket cannot be created."""
        self._address = "\0" + address[1:] if address.startswith("@") else address
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.setblocking(False)

    def send(self, message: str) -> bool:
        """Send one datagram, and return whether it was sent.

        This never blocks, so that Raft keeps running even if the supervisor does not read from the socket.
        """
        try:
            self._socket.sendto(message.encode(), self._address)
        except OSError:
            return False
        return True

    def close(self) -> None:
        self._socket.close()


class SystemdNotifier(Service):
    """Periodically reports the state of the node to the supervisor (systemd). `look()` returns that state."""

    def __init__(
        self, clock: IReactorTime, notify: NotifySocket, look: Callable[[], SupervisorStatus], watchdog_seconds: float | None
    ) -> None:
        self._clock = clock
        self._notify = notify
        self._look = look
        self._watchdog_seconds = watchdog_seconds
        self._sent_status = ""
        self._is_ready = False
        self._calls: list[LoopingCall] = []

    def startService(self) -> None:
        """Start reporting. systemd's startup timeout is extended until the node has started, however long that takes."""
        super().startService()  # type: ignore[no-untyped-call]
        self._repeat(self._send_status, LOOK_SECONDS)
        if self._watchdog_seconds is not None:
            self._repeat(self._send_watchdog, self._watchdog_seconds / 2)

    def stopService(self) -> None:
        """Stop reporting, and notify the supervisor that the process is stopping."""
        super().stopService()  # type: ignore[no-untyped-call]
        for call in self._calls:
            call.stop()
        self._calls.clear()
        self._notify.send("STOPPING=1\nSTATUS=stopping")

    def report_exit(self, reason: str) -> None:
        """Tell systemd why the node is about to exit. `systemctl status` still shows the reason after the exit."""
        line = printable(" ".join(reason.split()))
        shortened = line.encode("utf-8", "backslashreplace")[:_REASON_BYTES].decode("utf-8", "ignore")
        self._notify.send(f"STATUS=stopped: {shortened}")

    def _repeat(self, function: Callable[[], None], interval_seconds: float) -> None:
        call = LoopingCall(function)
        call.clock = self._clock
        self._calls.append(call)
        call.start(interval_seconds, now=True)

    def _send_status(self) -> None:
        condition = self._look()
        lines = []
        if not self._is_ready:
            lines.append("READY=1" if condition.is_started else f"EXTEND_TIMEOUT_USEC={MORE_TIME_SECONDS * _MICROSECONDS}")
        if condition.words != self._sent_status:
            lines.append(f"STATUS={condition.words}")
        # A message that could not be sent is sent again at the next check.
        if lines and self._notify.send("\n".join(lines)):
            self._sent_status = condition.words
            self._is_ready = self._is_ready or condition.is_started

    def _send_watchdog(self) -> None:
        """Send a watchdog signal if the node's liveness checks pass. If they keep failing, systemd's watchdog times out."""
        if self._look().is_working:
            self._notify.send("WATCHDOG=1")


def supervision(
    clock: IReactorTime, look: Callable[[], SupervisorStatus], environment: MutableMapping[str, str] = os.environ
) -> SystemdNotifier | None:
    """Return the service that reports to systemd, or None if NOTIFY_SOCKET is unset, empty or not a supported address.

    Removes NOTIFY_SOCKET, WATCHDOG_USEC and WATCHDOG_PID from the environment, so that child processes do not inherit them.
    """
    address = environment.pop("NOTIFY_SOCKET", "")
    interval, process_id = environment.pop("WATCHDOG_USEC", ""), environment.pop("WATCHDOG_PID", "")
    if not address:
        return None
    if not address.startswith(("/", "@")):
        _log.warn(
            "NOTIFY_SOCKET={address} is neither a path nor an abstract socket name; systemd receives no notifications",
            address=address,
        )
        return None
    is_watched = interval.isdecimal() and int(interval) > 0 and process_id in ("", str(os.getpid()))
    return SystemdNotifier(clock, NotifySocket(address), look, int(interval) / _MICROSECONDS if is_watched else None)
