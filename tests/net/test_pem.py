"""PEM files as people save them: edited, joined, quoted, and in other encodings."""

from __future__ import annotations

from pathlib import Path
from textwrap import indent

import pytest

from hraft.net.pem import PEM_FILE_BYTES, certificates_in, key_in
from tests.support import certificates

FIRST, SECOND = (Path(certificates.ca(name)).read_text() for name in ("ca", "other"))
KEY = Path(certificates.node("localhost").key).read_text()
BOTH = FIRST + SECOND

#: What happens to files -> what is then in them.
SAVED = {
    "joined without a newline": (FIRST.rstrip() + SECOND.rstrip()).encode(),
    "indented": (FIRST + indent(SECOND, "    ")).encode(),
    "Windows line ends": BOTH.replace("\n", "\r\n").encode(),
    "old Mac line ends": BOTH.replace("\n", "\r").encode(),
    "byte order marks": FIRST.encode("utf-8-sig") + SECOND.encode("utf-8-sig"),
    "UTF-16": BOTH.encode("utf-16"),
    "UTF-16 without a mark": BOTH.encode("utf-16-be"),
    "UTF-8 after UTF-16": FIRST.encode("utf-16") + SECOND.encode(),
    "in one line": " ".join(BOTH.split()).encode(),
    "quoted": f'"{BOTH}"'.replace("\n", "\\n").encode(),
    "quoted in a mail": indent(BOTH, "> ").encode(),
    "blank lines": BOTH.replace("\n", "\n\n").encode(),
    "spaces at the ends": BOTH.replace("\n", " \u00a0\t\n").encode(),
    "text around": f"subject=Zoë's CA\n{FIRST}# the next one\n{SECOND}that was all\n".encode("latin-1"),
    "other blocks": f"{KEY}{FIRST}{KEY.replace('PRIVATE KEY', 'EC PARAMETERS')}{SECOND}".encode(),
    "an old label": BOTH.replace(" CERTIFICATE", " X509 CERTIFICATE").encode(),
}


@pytest.mark.parametrize("data", SAVED.values(), ids=SAVED)
def test_certificates_as_people_save_them(data: bytes) -> None:
    """None is left out, and each is the same as in a clean file."""
    assert certificates_in(BOTH.encode()) == certificates_in(data)
    assert 2 == len(certificates_in(data))


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le"])
def test_keys_as_people_save_them(encoding: str) -> None:
    """After certificates or parameters, too."""
    assert key_in(KEY.encode()) == key_in(f"{FIRST.rstrip()}{indent(KEY, ' ')}".replace("\n", "\r\n").encode(encoding))


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "contains no PEM certificate"),
        (KEY.encode(), "contains no PEM certificate"),
        (b"0\x82\x01\x02binary", "binary file, so convert it to PEM"),
        (BOTH[:-40].encode(), "is incomplete: the line -----END CERTIFICATE----- is missing"),
        (FIRST[:-40].encode() + SECOND.encode(), "is incomplete"),
        (BOTH.replace("MII", "MI", 1).encode(), "is damaged"),
        (BOTH.encode() + b"\n" * PEM_FILE_BYTES, "longer than"),
    ],
)
def test_certificates_that_cannot_be_read(data: bytes, reason: str) -> None:
    """The reason is named, and no certificate is left out silently."""
    with pytest.raises(ValueError, match=reason):
        certificates_in(data)
