"""The certificate authority of `hraft certs`: its certificates work, and only their owner can read the keys."""

import os
from pathlib import Path
from unittest import TestCase

import pytest
from cryptography import x509

from hraft.cli.security.certs import make_authority, sign_client, sign_node
from hraft.errors import CertificateUnusable
from hraft.net.certificates import CLIENT, SERVER
from tests.support import certificates
from tests.support.requirements import needs_posix


class AuthorityTests(TestCase):
    @pytest.fixture(autouse=True)
    def _folder(self, tmp_path: Path) -> None:
        self.folder = tmp_path / "deep" / "certs"

    @needs_posix
    def test_only_the_owner_reads_keys(self) -> None:
        """With any umask."""
        old = os.umask(0)
        self.addCleanup(os.umask, old)
        make_authority(str(self.folder))
        sign_node(str(self.folder), "n1", ["h"])
        modes = {path.name: oct(path.stat().st_mode & 0o777) for path in (self.folder, *self.folder.iterdir())}
        expected = {"certs": "0o700", "ca.pem": "0o644", "ca-key.pem": "0o600", "n1.pem": "0o644", "n1-key.pem": "0o600"}
        self.assertEqual(expected, modes)

    def test_nothing_is_overwritten(self) -> None:
        """Replacing the authority's key would make all certificates that it has signed useless."""
        folder = str(self.folder)
        make_authority(folder)
        sign_node(folder, "n1", ["h"])
        before = {path.name: path.read_bytes() for path in self.folder.iterdir()}
        for again in (
            lambda: make_authority(folder),
            lambda: sign_node(folder, "n1", ["h"]),
            lambda: sign_client(folder, "n1"),
            lambda: sign_client(folder, "ca"),
            lambda: sign_client(folder, "../n2"),
            lambda: sign_node(folder, "n2", ["h:1"]),
            lambda: sign_node(folder, "n2", []),
        ):
            self.assertRaises(CertificateUnusable, again)
        self.assertEqual(before, {path.name: path.read_bytes() for path in self.folder.iterdir()})

    def test_what_is_signed(self) -> None:
        """A node certificate is valid for servers and clients, a client certificate only for clients. Neither is a CA."""
        for made, usages in ((certificates.node("h", "::1"), {SERVER, CLIENT}), (certificates.client(), {CLIENT})):
            [found] = certificates.credentials(made).chain
            self.assertEqual(usages, set(found.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value))
            self.assertFalse(found.extensions.get_extension_for_class(x509.BasicConstraints).value.ca)

    def test_nothing_outlives_its_authority(self) -> None:
        """A certificate expires with its authority at the latest. A later expiry date would be misleading."""
        make_authority(str(self.folder), days=10)
        self.assertEqual(
            make_authority(str(self.folder / "b"), days=10).expires_at.date(),
            sign_client(str(self.folder), "c", days=100).expires_at.date(),
        )

    def test_without_an_authority(self) -> None:
        """One line that names the file."""
        with self.assertRaisesRegex(CertificateUnusable, "ca.pem: No such file"):
            sign_client(str(self.folder), "c")
