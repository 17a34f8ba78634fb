"""`hraft certs`, and the certificate options of the command."""

import json
import os
from pathlib import Path
from unittest import TestCase

import pytest
from click.testing import CliRunner
from twisted.internet.testing import MemoryReactorClock

from hraft.cli import main
from hraft.client.twisted_client import TwistedClient
from hraft.errors import CertificateUnusable
from hraft.net.certificates import CertificateFiles, load, objection_to_host
from tests.cli.cli_doubles import run
from tests.support import certificates


class CertsTests(TestCase):
    @pytest.fixture(autouse=True)
    def _folder(self, tmp_path: Path) -> None:
        self.folder = tmp_path / "certs"

    def certs(self, *words: str, is_json: bool = False, code: int = 0) -> str:
        result, out = run(None, "certs", *words, is_json=is_json)
        self.assertEqual(code, result.exit_code, result.output)
        return out or result.output

    def test_created_certificates_are_reported_and_usable(self) -> None:
        """Each command says what it has made, and what it has made is of use."""
        folder = str(self.folder)
        self.assertTrue(self.certs("ca", folder).startswith(f"{folder}{os.sep}ca.pem  {folder}{os.sep}ca-key.pem  until 20"))
        told = json.loads(self.certs("node", folder, "n1", "--host", "h", "--host", "::1", "--days", "30", is_json=True))
        self.certs("client", folder, "ops")
        files = CertificateFiles(told["certificate"], told["key"], f"{folder}/ca.pem")
        found = load(files, (), certificates.node("h").expires_at.timestamp() - 364 * 86400, one_authority=True)
        self.assertEqual(["", ""], [objection_to_host(found.chain[0], host) for host in ("h", "::1")])

    def test_mistakes_are_one_line(self) -> None:
        """The line names the file or the argument."""
        folder = str(self.folder)
        self.certs("ca", folder)
        self.assertIn("already exists and is not overwritten", self.certs("ca", folder, code=2))
        self.assertIn("Missing option '--host'", self.certs("node", folder, "n1", code=2))
        self.assertIn("use a host name or an IP address", self.certs("node", folder, "n1", "--host", "h:1", code=2))
        self.assertIn("ca.pem: No such file", self.certs("client", str(self.folder / "none"), "ops", code=2))


class OptionTests(TestCase):
    def test_a_certificate_and_its_key_are_required_together(self) -> None:
        """One line and exit code 2, before any request."""
        made = certificates.expired("localhost")
        result = CliRunner().invoke(main, ["--cert", made.certificate, "get", "a"])
        self.assertEqual((2, True), (result.exit_code, "cert and key are used together" in result.output), result.output)

    def test_unusable_certificates_are_refused(self) -> None:
        """Creating the client fails with the reason."""
        made = certificates.expired("localhost")
        for files, message in (
            ({"cacert": "/nowhere"}, "^cacert /nowhere: No such file"),
            ({"cert": made.certificate, "key": made.key}, "it expired at"),
        ):
            with self.assertRaisesRegex(CertificateUnusable, message):
                TwistedClient("https://localhost:1", reactor=MemoryReactorClock(), **files)
