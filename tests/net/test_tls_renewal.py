"""Certificates that change while they are in use: new connections show the new one, and bad files change nothing."""

import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from cryptography.hazmat.primitives import serialization
from twisted.internet.task import Clock
from twisted.logger import formatEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from hraft.cli.security.certs import CreatedFiles
from hraft.errors import CertificateUnusable
from hraft.net.certificates import SERVER, CertificateFiles
from hraft.net.tls import CERTIFICATE_LOOK_SECONDS, LiveCertificates
from tests.net.tls_doubles import Ends
from tests.support import certificates
from tests.support.certificates import dialler

DAY_SECONDS = 24 * 3600.0


@pytest.mark.scenario("O19")
class RenewalTests(SynchronousTestCase):
    @pytest.fixture(autouse=True)
    def _folder(self, tmp_path: Path) -> None:
        self.folder = tmp_path

    def setUp(self) -> None:
        self.clock = Clock()
        self.old, self.new = certificates.node("localhost"), certificates.node("localhost", days=200)
        self.put(self.old)
        #: Of the wall, of which the days pass when a test says so.
        self.now = self.new.expires_at.timestamp() - 100 * DAY_SECONDS
        files = CertificateFiles(str(self.folder / "cert"), str(self.folder / "key"))
        self.live = LiveCertificates("HTTPS", files, self.clock, (SERVER,), wall_clock=lambda: self.now)
        self.live.open()
        self.lines: list[str] = []
        observe: Callable[[Any], None] = lambda event: self.lines.append(f"{event['log_level'].name} {formatEvent(event)}")  # noqa: E731
        globalLogPublisher.addObserver(observe)
        self.addCleanup(globalLogPublisher.removeObserver, observe)

    def put(self, certificate: CreatedFiles, key: CreatedFiles | None = None) -> None:
        """As a tool for renewal does: a new file in the place of the old one."""
        for name, path in (("cert", certificate.certificate), ("key", (key or certificate).key)):
            shutil.copy(path, self.folder / "new")
            os.replace(self.folder / "new", self.folder / name)

    def shown(self) -> int:
        """The serial number that a new connection is shown."""
        ends = Ends(self.live.server_context, dialler())
        ends.flush()
        found: int = ends.dialled.getPeerCertificate().get_serial_number()
        ends.dialled.abortConnection()
        ends.flush()
        return found

    def test_new_connections_use_the_new_certificate(self) -> None:
        """And old ones live on."""
        old, new = (certificates.credentials(made).serial for made in (self.old, self.new))
        before = Ends(self.live.server_context, dialler())
        before.flush()
        self.put(self.new)
        self.assertEqual(old, self.shown())
        self.clock.advance(CERTIFICATE_LOOK_SECONDS)
        self.assertEqual(new, self.shown())
        self.assertEqual(self.new.expires_at, self.live.expires_at)
        before.client.say(b"still there")
        before.flush()
        self.assertEqual(b"still there", before.server.received)
        before.dialled.abortConnection()
        before.flush()

    def test_on_demand_at_once(self) -> None:
        """SIGHUP does not wait for the next look."""
        self.put(self.new)
        self.live.reload()
        self.assertEqual(certificates.credentials(self.new).serial, self.shown())
        self.assertIn("info HTTPS: using new certificates", self.lines[0])

    def test_files_are_checked_rarely(self) -> None:
        """The number of connecting clients does not matter."""
        looks = []
        self.patch(self.live, "_stamp_of_files", lambda: looks.append(1) or self.live._stamp)
        for _ in range(100):
            self.live.server_context()
            self.clock.advance(CERTIFICATE_LOOK_SECONDS / 50)
        self.assertLessEqual(len(looks), 2)

    def test_bad_files_change_nothing(self) -> None:
        """They are logged as an error once."""
        serial = self.shown()
        expired, weak = certificates.expired("h"), certificates.weak("h")
        bads = (
            *(lambda: self.put(self.new, self.old), (self.folder / "cert").unlink),
            *(lambda: self.put(expired), lambda: self.put(weak)),
        )
        for bad in bads:
            self.lines.clear()
            bad()
            for _ in range(4):
                self.clock.advance(CERTIFICATE_LOOK_SECONDS)
                self.assertEqual(serial, self.shown())
            [line] = self.lines
            self.assertIn(
                "error HTTPS: could not reload the certificates, continuing with the old ones: --cert",
                line.replace("--key", "--cert"),
            )
            self.lines.clear()
            self.live.reload()
            self.assertEqual((1, serial), (len(self.lines), self.shown()))
        self.put(self.new)
        self.clock.advance(CERTIFICATE_LOOK_SECONDS)
        self.assertEqual(certificates.credentials(self.new).serial, self.shown())

    def test_between_a_certificate_and_its_key(self) -> None:
        """They are replaced one after the other, which is no error, if the second comes soon."""
        self.put(self.new, self.old)
        self.clock.advance(CERTIFICATE_LOOK_SECONDS)
        self.shown()
        self.put(self.new)
        self.clock.advance(CERTIFICATE_LOOK_SECONDS)
        self.assertEqual(certificates.credentials(self.new).serial, self.shown())
        self.assertEqual([], [line for line in self.lines if line.startswith("error")])

    def test_bad_files_at_the_start(self) -> None:
        """Opening fails, because there is no earlier certificate to fall back on."""
        for bad, key in ((self.new, self.old), (certificates.weak("h"), None)):
            self.put(bad, key)
            self.assertRaises(CertificateUnusable, self.live.open)

    def test_end_of_a_certificate_is_reported_before(self) -> None:
        """Two weeks before and then once a day, also without connections."""
        self.live.start()
        self.addCleanup(self.live.stop)
        self.now = self.old.expires_at.timestamp() - 15 * DAY_SECONDS
        warned_days = []
        for hour in range(16 * 24):
            self.clock.advance(3600)
            self.now += 3600
            if self.lines:
                warned_days.append(hour / 24)
                self.assertIn(f"the certificate in {self.folder / 'cert'}", self.lines.pop())
        self.assertEqual((15, True), (len(warned_days), 0.9 < warned_days[0] < 1.1))

    def test_files_are_read_without_connections(self):
        self.live.start()
        self.put(self.new)
        self.clock.advance(2.0)
        self.assertEqual(self.new.expires_at, self.live.expires_at)

    def test_invalid_files_are_reported_without_connections_until_they_are_corrected(self):
        self.live.start()
        self.put(self.new, self.old)
        self.clock.pump([2.0, 2.0])
        self.assertIn("the key does not match", self.live.error)
        self.assertIn(self.live.error, self.lines[0])
        self.put(self.old)
        self.clock.advance(2.0)
        self.assertEqual("", self.live.error)

    def test_the_key_of_invalid_files_is_not_parsed_at_each_look(self):
        """An RSA key of 4096 bits stops the reactor for almost half a second."""
        self.live.start()
        self.put(self.new, self.old)
        self.clock.advance(2.0)
        with patch.object(serialization, "load_pem_private_key", wraps=serialization.load_pem_private_key) as parse:
            self.clock.pump([2.0] * 3)
            self.live.client_context()
        self.assertEqual(0, parse.call_count)

    def test_a_certificate_that_was_not_valid_yet_is_used_once_it_is(self):
        self.live.start()
        early = certificates.node("localhost", age_days=-110)
        self.put(early)
        self.clock.pump([2.0] * 3)
        self.now += 11 * DAY_SECONDS
        self.clock.advance(2.0)
        self.assertEqual(early.expires_at, self.live.expires_at)

    def test_the_expiry_is_logged_at_once_after_a_warning(self):
        self.live.start()
        for seconds in (-1, 1):
            self.now = self.old.expires_at.timestamp() + seconds
            self.clock.advance(2.0)
        self.assertIn("has expired", self.lines[-1])

    def test_a_client_uses_new_files_for_its_next_connection(self):
        """A call whose connections are refused gives up after a few seconds."""
        self.put(self.new)
        self.live.client_context()
        self.assertEqual(self.new.expires_at, self.live.expires_at)

    def test_nothing_is_left(self) -> None:
        """No timer remains after the stop."""
        self.live.start()
        self.live.stop()
        self.live.stop()
        self.assertEqual([], self.clock.getDelayedCalls())
