"""Notifications to systemd."""

import os
import socket
import tempfile

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from hraft.server.process.systemd import LOOK_SECONDS, NotifySocket, SupervisorStatus, SystemdNotifier, supervision
from tests.support.requirements import needs_linux

WAITING = SupervisorStatus(False, True, "waits")
STARTED = SupervisorStatus(True, True, "follows")


class Letters:
    """A supervisor that reads what it is sent, unless it is deaf."""

    def __init__(self) -> None:
        self.read: list[str] = []
        self.is_deaf = False

    def send(self, message: str) -> bool:
        if not self.is_deaf:
            self.read.append(message)
        return not self.is_deaf


class NotificationTests(SynchronousTestCase):
    """Which notifications are sent to systemd, and when, with a fake clock."""

    def setUp(self) -> None:
        """A node that waits for the others."""
        self.clock, self.letters, self.condition = Clock(), Letters(), WAITING

    def begin(self, watchdog_seconds: float | None = None) -> SystemdNotifier:
        supervised = SystemdNotifier(self.clock, self.letters, lambda: self.condition, watchdog_seconds)
        supervised.startService()
        self.addCleanup(lambda: supervised.running and supervised.stopService())
        return supervised

    def test_waiting_for_a_quorum_extends_the_start_timeout(self) -> None:
        """Each check extends the timeout, since a majority may come up hours later. READY is sent once the node has started."""
        self.begin()
        self.clock.advance(LOOK_SECONDS)
        self.assertEqual(["EXTEND_TIMEOUT_USEC=30000000\nSTATUS=waits", "EXTEND_TIMEOUT_USEC=30000000"], self.letters.read)
        self.condition = STARTED
        self.clock.advance(LOOK_SECONDS)
        self.assertEqual("READY=1\nSTATUS=follows", self.letters.read[-1])
        self.clock.advance(LOOK_SECONDS)
        self.assertEqual(3, len(self.letters.read))

    def test_changed_status_is_sent(self) -> None:
        """`systemctl status` shows the last one."""
        self.condition = STARTED
        self.begin()
        self.condition = SupervisorStatus(True, True, "leads")
        self.clock.pump([LOOK_SECONDS] * 3)
        self.assertEqual(["READY=1\nSTATUS=follows", "STATUS=leads"], self.letters.read)

    def test_lost_notifications_are_repeated(self) -> None:
        """A lost READY would have the node killed when its time to start is over."""
        self.condition, self.letters.is_deaf = STARTED, True
        self.begin()
        self.letters.is_deaf = False
        self.clock.advance(LOOK_SECONDS)
        self.assertEqual(["READY=1\nSTATUS=follows"], self.letters.read)

    def test_watchdog_is_notified_at_half_its_interval(self) -> None:
        """As sd_watchdog_enabled(3) asks."""
        self.condition = STARTED
        self.begin(watchdog_seconds=10)
        self.clock.pump([LOOK_SECONDS] * 40)
        self.assertEqual(1 + 4, self.letters.read.count("WATCHDOG=1"))

    def test_failed_node_does_not_notify_the_watchdog(self) -> None:
        """Otherwise systemd would never restart a process whose reactor runs but whose node has failed."""
        self.condition = SupervisorStatus(True, False, "broken")
        self.begin(watchdog_seconds=10)
        self.clock.pump([LOOK_SECONDS] * 40)
        self.assertNotIn("WATCHDOG=1", self.letters.read)

    def test_stopping_is_the_last_notification(self) -> None:
        """The supervisor then waits for the process, and does not take silence for a failure."""
        self.condition = STARTED
        self.begin(watchdog_seconds=1).stopService()
        self.clock.pump([LOOK_SECONDS] * 10)
        self.assertEqual("STOPPING=1\nSTATUS=stopping", self.letters.read[-1])
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_the_reason_for_an_exit_is_one_line(self) -> None:
        """systemd reads each further line as a separate notification."""
        self.begin().report_exit("the disk failed\nREADY=1")
        self.assertEqual("STATUS=stopped: the disk failed READY=1", self.letters.read[-1])

    def test_the_reason_for_an_exit_fits_into_a_notification(self) -> None:
        """systemd ignores a notification of more than 4,096 bytes, and a status that is not UTF-8."""
        self.begin().report_exit("\udcff" + "\U0001f511" * 5000)
        self.assertLess(len(self.letters.read[-1].encode()), 4096)


@needs_linux
class EnvironmentTests(SynchronousTestCase):
    """What systemd says by environment variables, and a real socket."""

    def listening(self, address: str) -> socket.socket:
        """A supervisor's socket."""
        listening = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.addCleanup(listening.close)
        listening.bind(address)
        listening.settimeout(10)
        return listening

    def told(self, listening: socket.socket, address: str) -> list[str]:
        """Start the supervision of a running node, and return the first two notifications on the socket."""
        environment = {"NOTIFY_SOCKET": address, "WATCHDOG_USEC": "2000000", "WATCHDOG_PID": str(os.getpid()), "HOME": "x"}
        supervised = supervision(Clock(), lambda: STARTED, environment)
        self.assertEqual({"HOME": "x"}, environment)
        assert supervised is not None
        supervised.startService()
        self.addCleanup(supervised.stopService)
        return [listening.recv(4096).decode() for _ in range(2)]

    def test_socket_in_the_file_system(self) -> None:
        """The variables are removed from the environment, so that child processes cannot send notifications for the node."""
        folder = tempfile.TemporaryDirectory()  # a socket's path has room for 107 bytes only
        self.addCleanup(folder.cleanup)
        path = f"{folder.name}/notify"
        self.assertEqual(["READY=1\nSTATUS=follows", "WATCHDOG=1"], self.told(self.listening(path), path))

    def test_an_abstract_socket(self) -> None:
        """A leading @ stands for the null byte of Linux' abstract names."""
        name = f"hraft-test-{os.getpid()}"
        self.assertEqual(["READY=1\nSTATUS=follows", "WATCHDOG=1"], self.told(self.listening("\0" + name), "@" + name))

    def test_missing_supervisor_is_ignored(self) -> None:
        """Without the variable nothing is done; a supervisor that is gone is no reason to stop."""
        self.assertIsNone(supervision(Clock(), lambda: STARTED, {"WATCHDOG_USEC": "1"}))
        self.assertIsNone(supervision(Clock(), lambda: STARTED, {"NOTIFY_SOCKET": "vsock:2:1234"}))
        gone = NotifySocket(f"@hraft-test-nobody-{os.getpid()}")
        self.addCleanup(gone.close)
        self.assertFalse(gone.send("READY=1"))

    def test_watchdog_of_another_process_is_ignored(self) -> None:
        """WATCHDOG_PID names whom it is for: a wrapper's is not the node's."""
        for interval, process_id in (("2000000", "1"), ("0", ""), ("soon", "")):
            name = f"hraft-test-{os.getpid()}-other"
            clock, listening = Clock(), self.listening("\0" + name)
            environment = {"NOTIFY_SOCKET": "@" + name, "WATCHDOG_USEC": interval, "WATCHDOG_PID": process_id}
            supervised = supervision(clock, lambda: STARTED, environment)
            assert supervised is not None
            supervised.startService()
            supervised.stopService()
            self.assertEqual(["READY", "STOPPING"], [listening.recv(4096).decode().partition("=")[0] for _ in range(2)])
            listening.close()
