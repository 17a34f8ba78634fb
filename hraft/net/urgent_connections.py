"""How a client tells a node, before the TLS handshake, that a lease renewal is waiting for a new connection.

An overloaded node must choose which handshakes to start before it can read any request. The only data that it has by then is the
ClientHello, which is not encrypted. So the client adds a marker to the ClientHello's list of application protocols (ALPN).

The marker is only a hint, and is never selected as the protocol. A proxy or a node that does not know the marker ignores it
(RFC 7301, Section 3.2).
"""

from typing import Final

_MARKER: Final = "hraft-renewal"
#: The ALPN list of an urgent connection.
URGENT_PROTOCOLS: Final = ("http/1.1", _MARKER)
#: How much of a ClientHello is searched. With a post-quantum key share, a ClientHello has about 1,600 bytes.
HELLO_BYTES: Final = 8192
#: A TLS record begins with one byte for its type, two for the version, and two for the length of the rest.
_HEADER_BYTES: Final = 5
#: Each name in the list follows a length byte. The search includes both names, so that a host name cannot match.
_ENCODED_PROTOCOLS: Final = b"".join(bytes([len(name)]) + name.encode() for name in URGENT_PROTOCOLS)


def is_whole_hello(data: bytes) -> bool:
    """Return whether `data` contains a complete TLS record. The ALPN list can be in the last of several TCP segments."""
    return len(data) >= _HEADER_BYTES + int.from_bytes(data[3:_HEADER_BYTES], "big")


def is_urgent_hello(data: bytes) -> bool:
    """Return whether the first bytes of a connection contain the ALPN list of an urgent connection."""
    return _ENCODED_PROTOCOLS in data
