"""`hraft certs renew`."""

import os
from pathlib import Path

import pytest
from cryptography import x509

from hraft.cli.security.certs import make_authority, sign_client, sign_node
from hraft.net.certificates import CertificateFiles, load
from tests.cli.cli_doubles import run
from tests.support import certificates
from tests.support.requirements import needs_posix


@pytest.fixture
def folder(tmp_path):
    make_authority(str(tmp_path))
    sign_node(str(tmp_path), "n1", ["h", "*.pods", "::1"], days=10)
    sign_client(str(tmp_path), "ops", days=10)
    return tmp_path


def renew(folder, name, code=0):
    result, _ = run(None, "certs", "renew", str(folder), name)
    assert code == result.exit_code, result.output
    return result.stderr


def loaded(folder, name, authorities=None):
    files = CertificateFiles(str(folder / f"{name}.pem"), str(folder / f"{name}-key.pem"), authorities)
    return load(files, (), certificates.tomorrow(), one_authority=authorities is not None).chain


def names_and_uses(certificate):
    kinds = (x509.SubjectAlternativeName, x509.ExtendedKeyUsage)
    return [certificate.subject, *(each.value for each in certificate.extensions if isinstance(each.value, kinds))]


def contents(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


@pytest.mark.parametrize("name", ["n1", "ops"])
def test_the_names_and_uses_stay_and_the_key_and_the_end_are_new(folder, name):
    [old] = loaded(folder, name)
    assert "" == renew(folder, name)
    [new] = loaded(folder, name)
    assert names_and_uses(old) == names_and_uses(new)
    assert old.public_key() != new.public_key()
    assert 355 == (new.not_valid_after_utc - old.not_valid_after_utc).days


@needs_posix
def test_the_files_are_replaced_with_their_owner_and_mode(folder):
    key = folder / "n1-key.pem"
    key.chmod(0o640)
    if os.geteuid() == 0:
        os.chown(key, 1234, 5678)
    old, names = key.stat(), contents(folder).keys()
    renew(folder, "n1")
    new = key.stat()
    assert (old.st_mode, old.st_uid, old.st_gid) == (new.st_mode, new.st_uid, new.st_gid)
    assert old.st_ino != new.st_ino
    assert names == contents(folder).keys()


@needs_posix
def test_a_link_stays_a_link(folder):
    (folder / "n1.pem").rename(folder / "target")
    (folder / "n1.pem").symlink_to("target")
    renew(folder, "n1")
    assert (folder / "n1.pem").is_symlink()
    assert loaded(folder, "n1")


def test_an_expired_certificate_moves_to_the_authority_that_has_the_key(folder):
    (folder / "n1.pem").write_bytes(Path(certificates.expired("h").certificate).read_bytes())
    (folder / "new.pem").write_bytes((folder / "ca.pem").read_bytes())
    (folder / "ca.pem").write_bytes(Path(certificates.ca()).read_bytes() + (folder / "new.pem").read_bytes())
    renew(folder, "n1")
    assert 1 == len(loaded(folder, "n1", str(folder / "new.pem")))


def test_an_intermediate_authority_is_added_to_the_certificate(folder):
    root = certificates.authority("root", 900)
    intermediate = certificates.authority("between", 800, root)
    (folder / "ca.pem").write_bytes(Path(intermediate.certificate).read_bytes())
    (folder / "ca-key.pem").write_bytes(Path(intermediate.key).read_bytes())
    renew(folder, "n1")
    assert 2 == len(loaded(folder, "n1", root.certificate))


def test_an_authority_that_shortens_the_certificate_is_reported(tmp_path):
    make_authority(str(tmp_path), days=5)
    sign_client(str(tmp_path), "ops")
    assert "because its authority expires" in renew(tmp_path, "ops")


@pytest.mark.parametrize(
    ("name", "reason"),
    [("n2", "n2.pem: No such file"), ("ca", "security.md#the-ca"), ("old-ca", "is an authority"), ("n1.pem", "without .pem")],
)
def test_a_refusal_changes_no_file(folder, name, reason):
    (folder / "old-ca.pem").write_bytes((folder / "ca.pem").read_bytes())
    before = contents(folder)
    assert reason in renew(folder, name, code=2)
    assert before == contents(folder)


def test_a_renewal_that_was_cut_off_between_its_files_can_be_repeated(folder, monkeypatch):
    def replace_only_the_key(source, target, replace=os.replace):
        if not target.endswith("-key.pem"):
            raise KeyboardInterrupt
        replace(source, target)

    names = contents(folder).keys()
    with monkeypatch.context() as patch:
        patch.setattr(os, "replace", replace_only_the_key)
        renew(folder, "n1", code=130)
    renew(folder, "n1")
    assert loaded(folder, "n1")
    assert names == contents(folder).keys()
