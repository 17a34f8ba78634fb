"""Secrets as editors, shells and templates save them: each gives the visible text or an error that names the reason."""

import io
import re
import sys
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from hraft.errors import BadUserFile, CertificateUnusable, HraftError
from hraft.net import certificates
from hraft.net.certificates import CertificateFiles, load
from hraft.net.secrets import is_in_quotes, read_secret, visible
from hraft.operating_system import IS_POSIX
from tests.support.requirements import needs_posix


@pytest.fixture
def saved(tmp_path: Path) -> Callable[[bytes], str]:
    """Write a file that only its owner can read, and return its path."""

    def save(data: bytes) -> str:
        path = tmp_path / "secret"
        path.touch(0o600)
        path.write_bytes(data)
        return str(path)

    return save


@pytest.mark.parametrize(
    "data",
    [
        b"correct horse",
        b"correct horse\n",
        b"correct horse\r\n",
        b"\xef\xbb\xbfcorrect horse\r\n",
        b"correct horse\n\n",
        b"correct horse\nhttps://example.org/login\n",
    ],
)
def test_secret_is_the_visible_text_of_the_first_line(
    saved: Callable[[bytes], str], monkeypatch: pytest.MonkeyPatch, data: bytes
) -> None:
    """Password managers store notes below the password."""
    assert "correct horse" == read_secret(saved(data), "--password-file")
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=io.BytesIO(data)))
    assert "correct horse" == read_secret("-", "--password-file")


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        ("tulip-99\r\n".encode("utf-16"), "it is UTF-16 text"),
        ("tulip-99\r\n".encode("utf-16-le"), "it is UTF-16 text"),
        ("tulip-99\r\n".encode("utf-16-be"), "it is UTF-16 text"),
        (b"\ntulip-99", "is empty"),
        (b"\xef\xbb\xbf\r\n", "is empty"),
        (b"tulip-99\rtulip-99\r", "more than one line"),
        (b"tulip-99" * 1000, "longer than 4096 bytes"),
    ],
)
def test_error_names_the_reason(saved: Callable[[bytes], str], data: bytes, reason: str) -> None:
    """Otherwise a password is stored that cannot be typed, or a right one is wrong."""
    with pytest.raises(BadUserFile, match=f"secret: .*{reason}|secret has {reason}") as caught:
        read_secret(saved(data), "--password-file")
    assert "tulip" not in str(caught.value)


def test_variables_and_arguments() -> None:
    """Kubernetes secrets often end with a newline."""
    assert "correct horse" == visible("\ufeffcorrect horse\r\n", "x")
    assert " a " == visible(" a ", "x")
    for text in ("a\nb", "a\rb\n", "\na"):
        with pytest.raises(BadUserFile, match=r"^x has more than one line"):
            visible(text, "x")
    assert [True, True, False, False] == [is_in_quotes(text) for text in ('"a"', "\u201ea\u201c", '"', 'a"')]


@pytest.mark.scenario("O11")
def test_o11_a_secret_instead_of_its_file_is_not_shown(tmp_path: Path) -> None:
    """The error goes to the journal, or to the log of a build."""
    for path in ("tulip-99", "ada:tulip-99", f"{tmp_path}/tulip-99", "tulip-99" * 1000, "tulip-99\0", "tulip-99/x"):
        with pytest.raises(BadUserFile, match=r"^--token-file: there is no such file; pass the name of a file") as refused:
            read_secret(path, "--token-file")
        assert "tulip" not in str(refused.value)
    reason = "Is a directory" if IS_POSIX else "Permission denied"
    with pytest.raises(BadUserFile, match=f"^--token-file {re.escape(str(tmp_path))} cannot be read: {reason}"):
        read_secret(str(tmp_path), "--token-file")
    with pytest.raises(CertificateUnusable, match=r"^--raft-secret: there is no such file"):
        load(CertificateFiles(secret=str(tmp_path / "0123456789abcdef")), (), 0)
    pem = "-----BEGIN PRIVATE KEY-----\ntulip"
    with pytest.raises(CertificateUnusable, match=r"^--cacert: pass the name of a file, and not its contents$"):
        load(CertificateFiles(authorities=pem), (), 0)


def test_a_raft_secret_is_used_as_it_is(saved: Callable[[bytes], str]) -> None:
    """Nodes with the same file must connect, also those of earlier releases. An invisible difference is a warning."""
    text = b"0123456789abcdef" * 4
    clean, marked = (load(CertificateFiles(secret=saved(data)), (), 0) for data in (text + b"\r\n", b"\xef\xbb\xbf" + text))
    assert () == clean.warnings
    assert clean.chain == load(CertificateFiles(secret=saved(text)), (), 0).chain != marked.chain
    assert "begins with a byte order mark" in marked.warnings[0]


@pytest.mark.parametrize("mode", [0o400, 0o600, 0o440, 0o640, 0o644, 0o660, 0o602])
@needs_posix
def test_one_rule_for_permissions(saved, mode):
    """A group may read a secret, as in a volume of Kubernetes. Others may not, and only the owner may write."""
    path = saved(b"s" * 64)
    Path(path).chmod(mode)
    for read in (lambda: read_secret(path, "--token-file"), lambda: certificates.read_secret("--raft-secret", path)):
        with nullcontext() if mode in (0o400, 0o600, 0o440, 0o640) else pytest.raises(HraftError, match="mode 0440"):
            read()
