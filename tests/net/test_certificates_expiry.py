"""Which of the certificates that a connection needs expires first."""

from datetime import timedelta
from pathlib import Path
from unittest.mock import patch

import pytest

from hraft.cli.security import certs
from hraft.errors import CertificateUnusable
from hraft.net.certificates import CertificateFiles, load
from tests.net.tls_doubles import Ends
from tests.support import certificates
from tests.support.certificates import authority

DAY_SECONDS = 24 * 3600


class Hierarchy:
    """A root, an intermediate, and the certificate of a node for 100 days, even if they end before it."""

    def __init__(self, folder, root_days=900, intermediate_days=800):
        self.folder = folder
        self.root = authority("root", root_days)
        self.intermediate = authority("between", intermediate_days, self.root)
        builder, now = certs._builder, certs._now()
        times = now - timedelta(days=2), now + timedelta(days=100)
        with (
            patch.object(certs, "_builder", lambda subject, issuer, key, *_: builder(subject, issuer, key, *times)),
            patch.object(certs, "_now", lambda: times[0]),
        ):
            self.node = certs.sign_node(str(Path(self.intermediate.key).parent), folder.name, ["localhost"])

    def file(self, name, *made):
        (self.folder / name).write_bytes(b"".join(Path(each.certificate).read_bytes() for each in made))
        return str(self.folder / name)

    def of_peers(self, *others, days_later=0):
        files = CertificateFiles(self.node.certificate, self.node.key, self.file("cacert", *others, self.root))
        return load(files, (), certificates.tomorrow() + days_later * DAY_SECONDS, one_authority=True).expiry

    def of_https(self, *others, **files):
        return load(
            CertificateFiles(self.file("cert", self.node, *others), self.node.key, **files), (), certificates.tomorrow()
        ).expiry


def test_the_own_certificate_usually_expires_first(tmp_path):
    made = Hierarchy(tmp_path)
    assert (made.node.expires_at, f"the certificate in {made.node.certificate}") == made.of_peers()


def test_an_intermediate_that_expires_first_is_named(tmp_path):
    made = Hierarchy(tmp_path, intermediate_days=5)
    assert (made.intermediate.expires_at, f"the authority CN=between in {made.node.certificate}") == made.of_peers()
    assert (made.intermediate.expires_at, f"the authority CN=between in {tmp_path / 'cert'}") == made.of_https()


def test_a_root_that_expires_first_is_named(tmp_path):
    made = Hierarchy(tmp_path, root_days=5)
    expected = made.root.expires_at, f"the authority CN=root in {tmp_path / 'cacert'}"
    assert expected == made.of_peers()
    assert expected == made.of_https(roots=str(tmp_path / "cacert"))


@pytest.mark.parametrize("days", [-1, 5])
def test_an_unused_authority_does_not_count(tmp_path, days):
    made, old = Hierarchy(tmp_path), authority("old", days)
    assert made.node.expires_at == made.of_peers(old).at
    assert made.node.expires_at == made.of_https(old, roots=made.file("roots", old)).at


def test_a_root_that_has_a_successor_with_its_key_does_not_count(tmp_path):
    made = Hierarchy(tmp_path, root_days=5)
    old, made.root = made.root, authority("root", 900, renewed=made.root)
    assert made.node.expires_at == made.of_peers(old).at


def test_the_last_authority_of_the_clients_counts(tmp_path):
    made, first, last = Hierarchy(tmp_path), authority("old", 5), authority("clients", 7)
    expiry = made.of_https(authorities=made.file("clients", last, first))
    assert (last.expires_at, f"the authority CN=clients in {tmp_path / 'clients'}") == expiry


@pytest.mark.parametrize(("days", "name"), [({"root_days": 5}, "root"), ({"intermediate_days": 5}, "between")])
def test_the_error_at_the_start_names_the_expired_authority(tmp_path, days, name):
    with pytest.raises(CertificateUnusable, match=f"it needs the authority CN={name} in .+, which expired at 2"):
        Hierarchy(tmp_path, **days).of_peers(days_later=6)


def test_a_failed_handshake_names_the_expired_authority(tmp_path):
    made = Hierarchy(tmp_path, intermediate_days=-1)
    ends = Ends(certificates.server(made.node), certificates.dialler(made.root.certificate))
    reasons = []
    ends.connecting.addErrback(lambda failure: reasons.append(str(failure.value)))
    ends.flush()
    assert ["an authority's certificate has expired: CN=between"] == reasons
