"""The `hraft certs` commands: a small certificate authority (CA)."""

import os
import re
import stat
import tempfile
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

import click
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, padding
from cryptography.x509.oid import NameOID, PublicKeyAlgorithmOID
from OpenSSL import crypto

from hraft.cli.printing import print_error
from hraft.cli.session import Session, offline, pass_session
from hraft.errors import CertificateUnusable
from hraft.net.certificates import (
    CLIENT,
    EXTENSION_ERRORS,
    SERVER,
    CertificateAndKey,
    CertificateFiles,
    extension_of,
    is_authority,
    is_for,
    issuers_in,
    load,
    read_certificates,
)
from hraft.net.tls import objection_in_handshake
from hraft.operating_system.files import (
    copy_owner,
    fsync,
)

# --- authority --------------------------------------------------------------------------------------
#
# All files are in one directory:
#
#     DIRECTORY/ca.pem  ca-key.pem      the CA's certificate and key
#     DIRECTORY/NAME.pem  NAME-key.pem  a certificate that the CA has signed, and its key
#
# Generated keys use the curve P-256, and only the owner can read a new key file. Only a renewal replaces existing files.
# Another program may have created the CA, so each new certificate is verified against it before it is written.
# The key of such a CA can be RSA, RSA-PSS, ECDSA, Ed25519 or Ed448.


AUTHORITY: Final = "ca"
AUTHORITY_DAYS: Final = 3650
DAYS: Final = 365
#: New certificates are backdated by this much, because the clocks of other machines may be behind.
_CLOCK_SLACK = timedelta(minutes=5)
#: Extracts the signature parameters that an RSA-PSS key requires from OpenSSL's text dump of its certificate.
_PSS_RESTRICTIONS = re.compile(
    r"PSS parameter restrictions:\s+Hash Algorithm: (\S+).*\s+Mask Algorithm: MGF1 with (\S+).*\s+Minimum Salt Length: (\d+)"
)
_DIGESTS: Final[dict[str, Any]] = {"SHA1": hashes.SHA1(), "SHA2-384": hashes.SHA384(), "SHA2-512": hashes.SHA512()}
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
_HOST = re.compile(r"(\*\.)?[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?)*")


@dataclass(frozen=True, slots=True)
class CreatedFiles:
    """The paths of a new certificate and its private key, and the time at which the certificate expires."""

    certificate: str
    key: str
    expires_at: datetime


def make_authority(directory: str, days: int = AUTHORITY_DAYS) -> CreatedFiles:
    """Create a CA certificate and its key in `directory`, which is created if necessary. Raises CertificateUnusable."""
    folder = Path(directory)
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise CertificateUnusable(f"{folder}: {os.strerror(error.errno or 0)}") from error
    key, begins_at = ec.generate_private_key(ec.SECP256R1()), _now()
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"hraft authority {begins_at:%Y-%m-%d %H:%M:%S}")])
    builder = _builder(name, name, key, begins_at, begins_at + timedelta(days=days))
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    builder = builder.add_extension(_key_usage(signs=True), critical=True)
    builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    return _written(folder, AUTHORITY, [builder.sign(key, hashes.SHA256())], key)


def sign_node(directory: str, name: str, hosts: Sequence[str], days: int = DAYS) -> CreatedFiles:
    """Create a certificate for a node with these host names and IP addresses. It is valid for TLS servers and TLS clients."""
    if not hosts:
        raise CertificateUnusable(f"node {name}: no host; pass the host names or IP addresses of the node with --host")
    return _sign(directory, name, [_subject(host) for host in hosts], (SERVER, CLIENT), days)


def sign_client(directory: str, name: str, days: int = DAYS) -> CreatedFiles:
    """Create a certificate for a client. It is not valid for servers."""
    return _sign(directory, name, [], (CLIENT,), days)


def renew(directory: str, name: str, days: int = DAYS) -> CreatedFiles:
    """Replace a certificate and its key with new ones for the same names and uses. Raises CertificateUnusable.

    The CA that is now in `directory` signs the new certificate. The old certificate may have expired, or be from another CA.
    """
    if name != AUTHORITY:
        _check_name(name)
    folder = Path(directory)
    where, key_where = _paths(folder, name)
    if name.endswith(".pem") and not where.exists():
        raise CertificateUnusable(f"{where} does not exist; pass the name without .pem")
    found = read_certificates(str(where), str(where))
    old = next((each for each in found if not is_authority(each)), None)
    if old is None or name == AUTHORITY:
        raise CertificateUnusable(
            f"{where} is an authority, which cannot be renewed; replace it: docs/operate/security.md#the-ca"
        )
    try:
        kept = [
            each.value for each in old.extensions if isinstance(each.value, x509.ExtendedKeyUsage | x509.SubjectAlternativeName)
        ]
    except EXTENSION_ERRORS as error:
        raise CertificateUnusable(f"{where}: its extensions cannot be read; create a new certificate instead") from error
    _check_own_file(folder, name)
    chain, key = _issue(folder, old.subject, kept, days, old.issuer)
    _replace({key_where: _key_pem(key), where: _chain_pem(chain)})
    return CreatedFiles(str(where), str(key_where), chain[0].not_valid_after_utc)


def _check_own_file(folder: Path, name: str) -> None:
    """Raise CertificateUnusable if a renewal would do damage because the private key has no file of its own.

    If the key is stored only in the certificate file, a renewal would remove it from the file that the node reads. If the key
    file is a symlink to the certificate or to a CA file, a renewal would overwrite that file.
    """
    where, key_where = _paths(folder, name)
    is_linked = os.path.realpath(key_where) in map(os.path.realpath, (where, *_paths(folder, AUTHORITY)))
    if is_linked or (not key_where.exists() and b"PRIVATE KEY" in where.read_bytes()):
        raise CertificateUnusable(f"the key of {where} needs a file of its own; save it as {key_where}, and pass that with --key")


def _check_name(name: str) -> None:
    if not _NAME.fullmatch(name) or name == AUTHORITY:
        raise CertificateUnusable(
            f"invalid name {name[:100]!r}: use 1 to 63 letters, digits, dots, underscores or hyphens, but not {AUTHORITY!r}"
        )


def _sign(
    directory: str, name: str, subjects: Sequence[x509.GeneralName], usages: Sequence[x509.ObjectIdentifier], days: int
) -> CreatedFiles:
    _check_name(name)
    folder, subject = Path(directory), x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    extensions = [x509.ExtendedKeyUsage(usages), *([x509.SubjectAlternativeName(subjects)] if subjects else [])]
    return _written(folder, name, *_issue(folder, subject, extensions, days))


def _issue(
    folder: Path, subject: x509.Name, extensions: Sequence[x509.ExtensionType], days: int, old_issuer: x509.Name | None = None
) -> tuple[list[x509.Certificate], ec.EllipticCurvePrivateKey]:
    """Create and verify a certificate that is signed by the CA in `folder`. Raises CertificateUnusable.

    Return the chain (the new certificate, followed by any intermediate CAs) and the new private key. For a renewal, `old_issuer`
    is the issuer of the certificate that is being replaced.
    """
    where, key_where = _paths(folder, AUTHORITY)
    begins_at = _now()
    files = CertificateFiles(str(where), str(key_where), None, ("authority", "authority's key", ""))
    authority = load(files, (), begins_at.timestamp())
    [signer, *_] = authority.chain
    key = ec.generate_private_key(ec.SECP256R1())
    # The certificate must not outlive the CA certificate, because it would be invalid from then on.
    ends_at = min(begins_at + timedelta(days=days), signer.not_valid_after_utc)
    builder = _builder(subject, signer.subject, key, begins_at, ends_at)
    builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    builder = builder.add_extension(_key_usage(signs=False), critical=True)
    builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    # Copy the CA's own key identifier if it has one. A CA may choose any identifier, and verifiers use it to find the CA.
    own = extension_of(signer, x509.SubjectKeyIdentifier) or x509.SubjectKeyIdentifier.from_public_key(authority.key.public_key())
    builder = builder.add_extension(x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(own), critical=False)
    for extension in extensions:
        # The subjectAltName extension must be critical if the subject is empty (RFC 5280, Section 4.2.1.6).
        builder = builder.add_extension(extension, critical=not subject and isinstance(extension, x509.SubjectAlternativeName))
    try:
        certificate = _signed(builder, signer, authority.key)
    except (TypeError, ValueError, UnsupportedAlgorithm) as error:
        raise CertificateUnusable(f"cannot sign with {key_where}: {error}; use another authority") from error
    issuers = issuers_in(authority.chain)
    chain = [certificate, *(each for each in issuers if each.subject != each.issuer)]
    # Trust only the topmost CA of the chain in the verification below. If an intermediate CA were trusted, OpenSSL would ignore
    # the constraints of the CAs above it.
    roots = tuple(crypto.X509.from_cryptography(each) for each in authority.chain if each.subject == issuers[-1].subject)
    usages = [usage for usage in (SERVER, CLIENT) if is_for(certificate, usage)]
    # Verify only those of the certificate's uses (server, client) that the CA allows, or all of them if it allows none. A renewal
    # by a different CA is always verified for all of them, because only a change of CA could take a working use away from the
    # certificate.
    if old_issuer in (None, signer.subject):
        usages = [usage for usage in usages if is_for(signer, usage)] or usages
    for usage in usages or (SERVER, CLIENT):
        if objection := objection_in_handshake(CertificateAndKey(tuple(chain), key, roots), usage, begins_at):
            end = "server" if usage == SERVER else "client"
            raise CertificateUnusable(
                f"no file was changed, because {where} would sign a certificate that is invalid for a {end}: {objection}; "
                "use other names or another authority (docs/operate/security.md#your-own-ca)"
            )
    return chain, key


def _signed(builder: x509.CertificateBuilder, signer: x509.Certificate, key: Any) -> x509.Certificate:
    """Sign a certificate with the CA's `key`, using the signature algorithm that this key requires."""
    if signer.public_key_algorithm_oid != PublicKeyAlgorithmOID.RSASSA_PSS:
        has_own_digest = isinstance(key, ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey)
        return builder.sign(key, None if has_own_digest else hashes.SHA256())
    # The `cryptography` package does not expose the restrictions of an RSA-PSS key, so parse them from OpenSSL's text dump.
    text = crypto.dump_certificate(crypto.FILETYPE_TEXT, crypto.X509.from_cryptography(signer)).decode("utf-8", "replace")
    found = _PSS_RESTRICTIONS.search(text)
    *names, salt_bytes = found.groups() if found else ("SHA2-256", "SHA2-256", "32")
    digest, mask = (_DIGESTS.get(name, hashes.SHA256()) for name in names)
    return builder.sign(key, digest, rsa_padding=padding.PSS(padding.MGF1(mask), int(salt_bytes)))


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, begins_at: datetime, ends_at: datetime
) -> x509.CertificateBuilder:
    builder = x509.CertificateBuilder(subject_name=subject, issuer_name=issuer, public_key=key.public_key())
    builder = builder.serial_number(x509.random_serial_number())
    return builder.not_valid_before(begins_at - _CLOCK_SLACK).not_valid_after(ends_at)


def _key_usage(signs: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs,
        key_cert_sign=signs,
        crl_sign=signs,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _subject(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        pass
    if len(host) > 253 or not _HOST.fullmatch(host):
        raise CertificateUnusable(f"invalid host {host[:100]!r}: use a host name or an IP address, without a port")
    return x509.DNSName(host)


def _paths(folder: Path, name: str) -> tuple[Path, Path]:
    """Return the paths of the certificate file and the key file for `name`."""
    return folder / f"{name}.pem", folder / f"{name}-key.pem"


def _key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())


def _chain_pem(chain: Sequence[x509.Certificate]) -> bytes:
    return b"".join(each.public_bytes(serialization.Encoding.PEM) for each in chain)


def _written(folder: Path, name: str, chain: Sequence[x509.Certificate], key: ec.EllipticCurvePrivateKey) -> CreatedFiles:
    """Write a new key file and a new certificate file. If either exists, write nothing and raise CertificateUnusable.

    The key is written first, because the certificate is useless without it.
    """
    where, key_where = _paths(folder, name)
    for path in (where, key_where):
        if path.exists():
            renewal = "" if name == AUTHORITY else ", or run `hraft certs renew`"
            raise CertificateUnusable(f"{path} already exists and is not overwritten; remove it if it is not needed{renewal}")
    created = []
    for path, data, mode in ((key_where, _key_pem(key), 0o600), (where, _chain_pem(chain), 0o644)):
        try:
            with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
                created.append(path)
                file.write(data)
        except OSError as error:
            for each in created:
                each.unlink()
            raise CertificateUnusable(f"{path}: {os.strerror(error.errno or 0)}") from error
    return CreatedFiles(str(where), str(key_where), chain[0].not_valid_after_utc)


def _replace(contents: dict[Path, bytes]) -> None:
    """Replace each file atomically with new contents, and keep its owner and mode.

    All new contents are written to temporary files before the first file is replaced.
    """
    written: dict[str, str] = {}
    try:
        for path, data in contents.items():
            target = os.path.realpath(path)
            descriptor, temporary = tempfile.mkstemp(".new", f"{os.path.basename(target)}.", os.path.dirname(target))
            with open(descriptor, "wb") as file:
                written[temporary] = target
                if os.path.exists(target):
                    old = os.stat(target)
                    copy_owner(old, descriptor)
                    os.chmod(temporary, stat.S_IMODE(old.st_mode))
                file.write(data)
                file.flush()
                fsync(file.fileno())
        for temporary, target in written.items():
            os.replace(temporary, target)
    except OSError as error:
        raise CertificateUnusable(f"{path}: {os.strerror(error.errno or 0)}") from error
    finally:
        for temporary in written:
            with suppress(OSError):
                os.remove(temporary)


def _now() -> datetime:
    return datetime.now(UTC).replace(microsecond=0)


# --- certs ------------------------------------------------------------------------------------------


def _days(default: int) -> Callable[[Any], Any]:
    allowed = click.IntRange(min=1, max=36_500)
    return click.option(
        "--days", type=allowed, default=default, show_default=True, help="Number of days that the certificate is valid."
    )


@click.group()
def certs() -> None:
    """Create a certificate authority and certificates for TLS, all in one directory.

    Anyone who can read DIR/ca-key.pem can create certificates that the cluster accepts. In production, store that file elsewhere,
    or use your existing certificate authority.

    To sign with your existing authority, save its certificate as DIR/ca.pem and its key, without a passphrase, as
    DIR/ca-key.pem. For an intermediate authority, add its parents' certificates to ca.pem, so that their constraints are
    checked too. Its name constraints must allow the nodes' host names.
    """


@certs.command("ca")
@click.argument("directory", metavar="DIR")
@_days(AUTHORITY_DAYS)
@pass_session
@offline
def authority(session: Session, directory: str, days: int) -> None:
    """Create a certificate authority.

    Writes its certificate DIR/ca.pem, which all nodes and clients need, and its secret key DIR/ca-key.pem.
    """
    _told(session, make_authority(directory, days))


@certs.command()
@click.argument("directory", metavar="DIR")
@click.argument("name")
@click.option("--host", "hosts", multiple=True, required=True, help="Host name or IP address of the node; may be repeated.")
@_days(DAYS)
@pass_session
@offline
def node(session: Session, directory: str, name: str, hosts: tuple[str, ...], days: int) -> None:
    """Create a certificate for a node. The node uses DIR/NAME.pem and DIR/NAME-key.pem on its HTTP port and its Raft port."""
    _told(session, sign_node(directory, name, hosts, days))
    where = _paths(Path(directory), AUTHORITY)[0]
    signer = read_certificates(str(where), str(where))[0]
    if not all(is_for(signer, usage) for usage in (SERVER, CLIENT)):
        print_error(
            f"hraft: warning: {where} does not allow both serverAuth and clientAuth, so this does not work for Raft ports"
        )


@certs.command()
@click.argument("directory", metavar="DIR")
@click.argument("name")
@_days(DAYS)
@pass_session
@offline
def client(session: Session, directory: str, name: str, days: int) -> None:
    """Create a certificate for a client. Nodes with --client-cacert require one. Writes DIR/NAME.pem and DIR/NAME-key.pem."""
    _told(session, sign_client(directory, name, days))


@certs.command("renew")
@click.argument("directory", metavar="DIR")
@click.argument("name")
@_days(DAYS)
@pass_session
@offline
def renew_certificate(session: Session, directory: str, name: str, days: int) -> None:
    """Renew the certificate of a node or a client. Replaces DIR/NAME.pem and DIR/NAME-key.pem.

    The new certificate has the same names as the old one, and a new key. The certificate is signed with DIR/ca-key.pem, so this
    command also moves a certificate to a new authority.
    """
    wanted_at = _now() + timedelta(days=days)
    made = renew(directory, name, days)
    _told(session, made)
    if made.expires_at < wanted_at:
        print_error(
            "hraft: warning: the certificate expires early, because its authority expires; "
            "replace the authority: docs/operate/security.md#the-ca"
        )


def _told(session: Session, made: CreatedFiles) -> None:
    document = {"certificate": made.certificate, "key": made.key, "expires_at": made.expires_at.isoformat()}
    session.printing.result(document, f"{made.certificate}  {made.key}  until {made.expires_at:%Y-%m-%d}")
