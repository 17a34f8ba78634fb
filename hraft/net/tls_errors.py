"""Explanations of OpenSSL's errors, for pyOpenSSL and for Python's ssl module. Imports nothing, so that scripts start fast."""

#: X509_V_ERR_CERT_HAS_EXPIRED.
EXPIRED = 10
#: Messages for OpenSSL's certificate errors, by their numbers (X509_V_ERR_...).
CERTIFICATE_ERRORS = {
    2: "the certificate was issued by an unknown authority",
    7: "the signature of the certificate is wrong",
    9: "the certificate is not valid yet; check the clocks of both machines",
    EXPIRED: "the certificate has expired",
    18: "the certificate is self-signed and not trusted here; with --raft-secret, all nodes need the same secret",
    19: "the certificate was issued by an unknown authority",
    20: "the certificate was issued by an unknown authority",
    21: "the certificate was issued by an unknown authority",
    24: "the certificate was issued by a certificate that is not an authority",
    25: "the chain has more intermediate authorities than the path length of an authority allows",
    26: "the certificate is not valid for this purpose; check its extended key usage",
    34: "the certificate or an authority has a critical extension that is not supported",
    47: "a name in the certificate is not permitted by the name constraints of an authority",
    48: "a name in the certificate is excluded by the name constraints of an authority",
    66: "the key of the certificate is too short to be secure",
    67: "the key of the authority that issued the certificate is too short to be secure",
    68: "the certificate is signed with a digest that is not secure, such as SHA-1",
    79: "the certificate was issued by a certificate that is not an authority, which needs CA:TRUE and the key usage keyCertSign",
}
#: Pairs of a substring of OpenSSL's error message and its explanation. An "alert" is an error that the other end reported.
_MEANINGS = (
    ("wrong version number", "the other side does not use TLS"),
    ("http request", "the other side does not use TLS"),
    ("record layer failure", "the other side does not use TLS"),
    ("packet length too long", "the other side does not use TLS"),
    ("unsupported protocol", "the other side does not support TLS 1.2 or later"),
    ("alert protocol version", "the two sides have no TLS version in common"),
    ("no shared cipher", "the two sides have no cipher in common"),
    ("key too small", "the key is too short to be secure"),
    ("ca md too weak", "a certificate is signed with a digest that is not secure, such as SHA-1"),
    ("peer did not return a certificate", "the other side did not send a certificate, which is required"),
    ("certificate verify failed", "the certificate of the other side was rejected"),
    ("alert certificate required", "the other side requires a certificate, but none is configured"),
    ("alert certificate expired", "the other side reports that our certificate has expired"),
    ("alert unknown ca", "the other side does not trust the authority that issued our certificate"),
    ("alert bad certificate", "the other side rejects our certificate"),
    ("alert unsupported certificate", "the other side reports that our certificate is not valid for this purpose"),
    ("alert handshake failure", "the other side rejected the TLS handshake"),
)
#: Substrings of OpenSSL errors that prove that the other end rejected the handshake, and so has not read any application data.
_REFUSALS = (
    *("alert certificate required", "alert certificate expired", "alert unknown ca", "alert bad certificate"),
    *("alert unsupported certificate", "alert handshake failure", "alert protocol version"),
)


def explain(message: str) -> str | None:
    """Return an explanation of an OpenSSL error message, or None if it is unknown. `message` must be in lower case."""
    return next((meaning for part, meaning in _MEANINGS if part in message), None)


def is_rejected_handshake(message: str) -> bool:
    """Return whether an OpenSSL error proves that the other end rejected the handshake, and so has read no application data.

    `message` must be in lower case.
    """
    return any(part in message for part in _REFUSALS)
