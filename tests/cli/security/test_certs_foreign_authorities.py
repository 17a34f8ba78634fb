"""`hraft certs` with authorities that openssl has made. `openssl verify` judges the certificates."""

import subprocess

import pytest

from tests.cli.cli_doubles import run
from tests.support.requirements import needs_program

pytestmark = [pytest.mark.long, needs_program("openssl")]

EC = "ec -pkeyopt ec_paramgen_curve:P-256"
CA = "basicConstraints=critical,CA:TRUE"
ODD_IDENTIFIER = "subjectKeyIdentifier=00112233445566778899aabbccddeeff00112233"
NO_IDENTIFIERS = ("subjectKeyIdentifier=none", "authorityKeyIdentifier=none")
PSS = "rsa-pss -pkeyopt rsa_pss_keygen_md:sha384 -pkeyopt rsa_pss_keygen_saltlen:48"
HOST = "subjectAltName=DNS:localhost"
#: OpenSSL does not read this invalid extension, but cryptography reads all extensions or none.
UNREADABLE = "issuerAltName=DER:0500"
COMMANDS = (("node", "new", "--host", "localhost"), ("client", "ops"), ("renew", "n"))


def openssl(folder, *arguments):
    done = subprocess.run(["openssl", *arguments], cwd=folder, capture_output=True, text=True, check=False)
    assert 0 == done.returncode, done.stdout + done.stderr


def make(folder, name, *extensions, key=EC, by=None, subject=None, options=""):
    """Write NAME.pem and NAME-key.pem, without the extensions of the machine's configuration."""
    signer = f"-CA {by}.pem -CAkey {by}-key.pem" if by else ""
    words = (
        f"req -x509 -config /dev/null -newkey {key} -nodes -days 900 -keyout {name}-key.pem -out {name}.pem {signer} {options}"
    )
    openssl(folder, *words.split(), "-subj", subject or f"/CN={name}", *(w for each in extensions for w in ("-addext", each)))


def join(folder, *names):
    (folder / "ca.pem").write_bytes(b"".join((folder / f"{name}.pem").read_bytes() for name in names))


def root(*extensions, **options):
    return lambda folder: make(folder, "ca", *extensions, **options)


def intermediate(*of_root, files=("ca", "root"), root_key=EC, **options):
    def build(folder):
        make(folder, "root", *of_root, key=root_key)
        make(folder, "ca", CA, ODD_IDENTIFIER, by="root", **options)
        join(folder, *files)

    return build


def beside_another_root_of_the_same_name(folder):
    make(folder, "other", CA, "subjectKeyIdentifier=hash", subject="/CN=root", options="-days 2000")
    intermediate(CA, "subjectKeyIdentifier=hash", files=("other", "root", "ca"))(folder)


def beside_a_root_with_an_unknown_kind_of_key(folder):
    make(folder, "other", CA, key="ec -pkeyopt ec_paramgen_curve:secp224k1")
    make(folder, "ca", CA)
    join(folder, "other", "ca")


def expired(name, build):
    def build_and_expire(folder):
        build(folder)
        openssl(folder, *f"x509 -in {name}.pem -key {name}-key.pem -days -1 -out expired.pem".split())
        join(folder, *{"ca": ["expired"], "root": ["ca", "expired"]}[name])

    return build_and_expire


def with_key(command):
    def build(folder):
        make(folder, "ca", CA)
        openssl(folder, *command.split(), "-out", "changed")
        (folder / "changed").replace(folder / "ca-key.pem")

    return build


def certs(folder, command, *arguments, code=0):
    result, _ = run(None, "certs", command, str(folder), *arguments)
    assert code == result.exit_code, (result.output, result.exception)
    return result.stderr


def verify(folder, name, *purposes, options=()):
    trusted = "root.pem" if (folder / "root.pem").exists() else "ca.pem"
    for purpose in purposes:
        openssl(folder, "verify", *options, "-purpose", purpose, "-CAfile", trusted, "-untrusted", f"{name}.pem", f"{name}.pem")


def refusal(folder, *command):
    """Return the message of a command that must fail with one line, and change no file."""
    before = {path.name: path.read_bytes() for path in folder.iterdir() if path.exists()}
    [line] = certs(folder, *command, code=2).splitlines()
    assert before == {path.name: path.read_bytes() for path in folder.iterdir() if path.exists()}
    return line


USABLE = {
    "odd identifier": root(CA, ODD_IDENTIFIER, "authorityKeyIdentifier=none"),
    "short identifier": root(CA, "subjectKeyIdentifier=01", "authorityKeyIdentifier=none"),
    "no identifier": root(CA, *NO_IDENTIFIERS),
    "no extensions": root(),
    "unreadable extension": root(CA, UNREADABLE),
    "RSA": root(CA, "keyUsage=keyCertSign", key="rsa:2048"),
    "RSA that signs with PSS": root(CA, key="rsa:2048", options="-sigopt rsa_padding_mode:pss"),
    "RSA-PSS": root(CA, key="rsa-pss"),
    "RSA that has signed itself with SHA-1": root(CA, key="rsa:2048", options="-sha1"),
    "RSA-PSS with restrictions": intermediate(CA, key=f"{PSS} -pkeyopt rsa_pss_keygen_mgf1_md:sha384"),
    "P-521": root(CA, key="ec -pkeyopt ec_paramgen_curve:P-521"),
    "Ed25519": root(CA, key="ed25519"),
    "Ed448": root(CA, key="ed448"),
    "permitted name": root(CA, "nameConstraints=critical,permitted;DNS:localhost"),
    "intermediate alone": intermediate(CA, files=("ca",)),
    "intermediate before its root": intermediate(f"{CA},pathlen:1"),
    "intermediate after its root": intermediate(CA, files=("root", "ca")),
    "two roots with one name": beside_another_root_of_the_same_name,
    "unknown kind of key in the file": beside_a_root_with_an_unknown_kind_of_key,
}


@pytest.mark.parametrize("kind", USABLE)
def test_the_certificates_of_a_usable_authority_are_valid(tmp_path, kind):
    USABLE[kind](tmp_path)
    make(tmp_path, "n", HOST)
    for command in COMMANDS:
        assert "" == certs(tmp_path, *command)
    verify(tmp_path, "new", "sslserver", "sslclient")
    verify(tmp_path, "n", "sslserver", "sslclient")
    verify(tmp_path, "ops", "sslclient")


UNUSABLE = {
    "not an authority": (root("basicConstraints=CA:FALSE"), "not an authority"),
    "may not sign": (root(CA, "keyUsage=digitalSignature"), "keyCertSign"),
    "other purpose": (root(CA, "extendedKeyUsage=codeSigning"), "extended key usage"),
    "unknown critical extension": (root(CA, "1.2.3.4=critical,DER:0500"), "critical extension"),
    "short key": (root(CA, key="rsa:512"), "too short"),
    "RSA-PSS with a mask of SHA-1": (root(CA, key=f"{PSS} -pkeyopt rsa_pss_keygen_mgf1_md:sha1", options="-sha384"), "sha1"),
    "path length": (intermediate(f"{CA},pathlen:0"), "path length"),
    "intermediate with SHA-1": (intermediate(CA, options="-sha1"), "SHA-1"),
    "expired": (expired("ca", root(CA)), "expired"),
    "expired root": (expired("root", intermediate(CA, files=("ca",))), "expired: CN=root"),
    "another key": (with_key("genpkey -algorithm ed25519"), "does not match"),
    "encrypted key": (with_key("pkey -in ca-key.pem -aes256 -passout pass:secret"), "passphrase"),
}


@pytest.mark.parametrize("kind", UNUSABLE)
def test_an_unusable_authority_is_refused_with_the_cause(tmp_path, kind):
    build, cause = UNUSABLE[kind]
    build(tmp_path)
    make(tmp_path, "n", HOST)
    for command in COMMANDS:
        assert cause in refusal(tmp_path, *command).replace(str(tmp_path), "")


@pytest.mark.parametrize("build", [root, intermediate])
@pytest.mark.parametrize("constraint", ["permitted;DNS:example.com", "excluded;DNS:localhost"])
def test_a_host_that_an_authority_forbids_is_refused(tmp_path, build, constraint):
    build(CA, f"nameConstraints=critical,{constraint}")(tmp_path)
    make(tmp_path, "n", HOST)
    assert "name constraints" in refusal(tmp_path, "renew", "n")
    assert "name constraints" in refusal(tmp_path, "node", "new", "--host", "localhost")
    certs(tmp_path, "node", "new", "--host", "n0.example.com")
    verify(tmp_path, "new", "sslserver")


@pytest.mark.parametrize(("usage", "purpose"), [("serverAuth", "sslserver"), ("clientAuth", "sslclient")])
def test_an_authority_for_one_use_renews_its_own_certificates(tmp_path, usage, purpose):
    make(tmp_path, "ca", CA, f"extendedKeyUsage={usage}")
    make(tmp_path, "n", HOST, by="ca")
    certs(tmp_path, "renew", "n")
    verify(tmp_path, "n", purpose)


def test_an_authority_for_servers_signs_for_an_http_port_but_takes_no_use_away(tmp_path):
    make(tmp_path, "ca", CA, "extendedKeyUsage=serverAuth")
    assert "does not work for Raft ports" in certs(tmp_path, "node", "new", "--host", "localhost")
    verify(tmp_path, "new", "sslserver")
    make(tmp_path, "n", HOST)
    assert "extended key usage" in refusal(tmp_path, "renew", "n")
    assert "extended key usage" in refusal(tmp_path, "client", "ada")


def test_a_certificate_without_a_subject_passes_the_strict_check(tmp_path):
    """cert-manager makes such certificates, and Python 3.13 is strict."""
    make(tmp_path, "ca", CA, "keyUsage=critical,keyCertSign", "subjectKeyIdentifier=hash")
    make(tmp_path, "n", "subjectAltName=critical,DNS:localhost", by="ca", subject="/")
    certs(tmp_path, "renew", "n")
    verify(tmp_path, "n", "sslserver", options=["-x509_strict"])


def test_a_certificate_whose_names_cannot_be_read_is_not_renewed(tmp_path):
    make(tmp_path, "ca", CA)
    make(tmp_path, "n", HOST, UNREADABLE, by="ca")
    assert "extensions cannot be read" in refusal(tmp_path, "renew", "n")


@pytest.mark.parametrize("target", ["n.pem", "ca-key.pem", None])
def test_a_key_without_a_file_of_its_own_is_not_replaced(tmp_path, target):
    make(tmp_path, "ca", CA)
    make(tmp_path, "n", HOST, by="ca")
    key, certificate = tmp_path / "n-key.pem", tmp_path / "n.pem"
    certificate.write_bytes(certificate.read_bytes() + key.read_bytes())
    key.unlink()
    if target:
        key.symlink_to(target)
    assert "file of its own" in refusal(tmp_path, "renew", "n")


def test_no_key_remains_if_its_certificate_cannot_be_written(tmp_path):
    make(tmp_path, "ca", CA)
    (tmp_path / "ops.pem").symlink_to("missing")
    assert "ops.pem" in refusal(tmp_path, "client", "ops")
