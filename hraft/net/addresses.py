"""Parses the addresses on the command line into an `Address` or an `Endpoint`. `hraft.net.sockets` opens the sockets.

localhost:11000     one interface
:11000              all interfaces, as in Go; as a target or an advertised address it means localhost:11000
[::1]:11000         an IPv6 address needs brackets
tcp:11000:interface=10.0.0.7   a Twisted endpoint string, recognized by its first word

A node listens on every address that a host name resolves to, and with `:port` on IPv4 and IPv6. An unprotected `:port` stays on
localhost if --join only lists this machine. If the cluster spans several machines, `:port` also needs --advertise. With port 0,
the node takes any free port, and logs it. The endpoints include `unix:PATH`, `systemd:...`, and for HTTP only, `ssl:...`.
"""

import re
from ipaddress import AddressValueError, IPv4Address, IPv6Address

import msgspec

from hraft.errors import BadAddress

#: The prefixes of Twisted endpoint strings. A host that has one of these names must be written with its domain (host.domain).
LISTENING_KINDS = ("tcp", "tcp4", "tcp6", "ssl", "unix", "systemd", "haproxy")

_HOST_NAME = re.compile(r"[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?(\.[A-Za-z0-9_]([A-Za-z0-9_-]{0,61}[A-Za-z0-9_])?)*\.?")
_ZONE = re.compile(r"[A-Za-z0-9_.-]{1,32}")
_DOTTED_DIGITS = re.compile(r"[0-9.]+")
_DIGITS = re.compile(r"[0-9]{1,9}")
#: One segment of a path (RFC 3986, Section 3.3), but not `.` or `..`, which some HTTP clients would remove.
_SEGMENT = re.compile(r"(?!\.\.?$)([A-Za-z0-9_.~!$&'()*+;=:-]|%[0-9A-Fa-f]{2})+")
_FORMS = "use host:port, :port or [v6]:port"
_SHOWN_CHARACTERS_COUNT = 100


class Address(msgspec.Struct, frozen=True):
    """A host and a TCP port. `host` has no brackets; an empty one means all interfaces. Port 0 listens on any free port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_everywhere(self) -> bool:
        """Whether this means all interfaces. Clients cannot connect to such an address."""
        return self.host in ("", "0.0.0.0") or (":" in self.host and IPv6Address(self.host).is_unspecified)

    @property
    def dialable(self) -> Address:
        """The address to connect to: the same address, except that "all interfaces" is replaced by localhost."""
        return Address("localhost", self.port) if self.is_everywhere else self


class HttpsAddress(Address, frozen=True):
    """The address of an HTTPS server."""

    def __str__(self) -> str:
        return f"https://{Address.__str__(self)}"


class MountedAddress(Address, frozen=True):
    """The address of an HTTP API that an application or a proxy serves under a path prefix."""

    scheme: str
    path: str

    def __str__(self) -> str:
        return f"{self.scheme}://{Address.__str__(self)}{self.path}"


class Endpoint(msgspec.Struct, frozen=True):
    """A Twisted endpoint string, for `serverFromString`. Twisted parses it when the node listens."""

    description: str

    def __str__(self) -> str:
        return self.description

    @property
    def kind(self) -> str:
        """The endpoint type, which is the part before the first colon, in lower case: tcp, ssl, unix and so on."""
        return self.description.partition(":")[0].lower()


def check_no_user(addresses: str) -> None:
    """Raise BadAddress if an address contains credentials (user:password@host). The error message does not repeat them."""
    if "@" in addresses:
        raise BadAddress(
            "an address cannot contain a user or password: remove everything before the @; `hraft` takes the user with --user, "
            "and a node with --join-auth"
        )


def check_not_only_port(text: str) -> None:
    """Raise BadAddress if `text` is only a port number where host:port is expected."""
    if _DIGITS.fullmatch(text):
        raise _bad(text, f"the host is missing: use host:{text}, such as localhost:{text}")


def without_query(text: str) -> str:
    """Return an address for an error message, with `...` instead of its query or fragment, which may contain a token."""
    return re.sub("([?#]).*", r"\1...", text, count=1, flags=re.DOTALL)


def parse_address(text: str, lowest_port: int = 1) -> Address:
    """Parse host:port, :port or [v6]:port. Raises BadAddress."""
    check_no_user(text)
    check_not_only_port(text)
    if text.startswith("["):
        host, bracket, rest = text[1:].partition("]")
        if not bracket or not rest.startswith(":"):
            raise _bad(text, "use [v6]:port for an IPv6 address with a port")
        return Address(_ipv6(text, host), _port(text, rest[1:], lowest_port))
    host, colon, port = text.rpartition(":")
    if not colon:
        raise _bad(text, f"the port is missing: {_FORMS}")
    if ":" in host:
        raise _bad(text, f"too many colons: {_FORMS}, with IPv6 addresses in brackets")
    return Address(_host(text, host), _port(text, port, lowest_port))


def parse_listening(text: str) -> Address | Endpoint:
    """Parse a listening address or a server endpoint string. Port 0 means any free port. Raises BadAddress."""
    return Endpoint(text) if _kind(text) in LISTENING_KINDS else parse_address(text, lowest_port=0)


def parse_target(text: str, is_https: bool = False) -> Address:
    """Parse the address of an HTTP server: host:port, http://host:port or https://host:port, and optionally a path.

    An empty host means localhost. `is_https` selects HTTPS for an address without a scheme. Raises BadAddress.
    """
    check_no_user(text)
    scheme, separator, rest = text.partition("://")
    if separator and scheme not in ("http", "https"):
        raise _bad(text, f"{_FORMS}, or https://host:port")
    place, slash, path = (rest if separator else text).partition("/")
    address, prefix = parse_address(place).dialable, parse_prefix(text, slash + path)
    is_https = scheme == "https" if separator else is_https
    if prefix:
        return MountedAddress(address.host, address.port, "https" if is_https else "http", prefix)
    return HttpsAddress(address.host, address.port) if is_https else address


def parse_prefix(text: str, path: str) -> str:
    """Validate `path`, the prefix under which the HTTP API is served, and return it without a trailing slash.

    `text` is the whole address, for error messages. Raises BadAddress.
    """
    prefix = path.removesuffix("/")
    if not all(map(_SEGMENT.fullmatch, prefix.split("/")[1:])):
        raise _bad(text, "write the path like /store, without a query, and percent-encode special characters")
    for route in ("/v1/kv", "/key"):
        if prefix.endswith(route):  # With this prefix, the server would treat the rest of each request path as a key.
            raise _bad(text, f"omit {route}, which is a part of the API")
    return prefix


def parse_advertised(text: str) -> Address:
    """Parse the address at which other nodes and clients reach this node. Raises BadAddress.

    Endpoint strings are rejected. An address that means all interfaces is replaced by localhost.
    """
    if _kind(text) in LISTENING_KINDS:
        raise _bad(text, "other nodes need a complete address: use host:port")
    return parse_address(text).dialable


def advertised(listening: Address | Endpoint) -> Address | None:
    """Return the default advertised address of a listening address; None for an endpoint string."""
    return None if isinstance(listening, Endpoint) else listening.dialable


def url_of(http_address: str) -> str:
    """Return the URL of an advertised HTTP address, which is host:port or https://host:port."""
    return http_address if "://" in http_address else f"http://{http_address}"


def place_of(http_address: str) -> str:
    """Return an advertised HTTP address without its scheme."""
    return http_address.partition("://")[2] or http_address


def is_loopback(listening: Address | Endpoint | str) -> bool:
    """Return whether only processes on this machine can connect to the address, as far as its text shows.

    Host names are not resolved. An endpoint string counts only if it is a Unix socket. A string is parsed as host:port, and
    does not count if it is invalid.
    """
    if isinstance(listening, str):
        try:
            listening = parse_address(listening)
        except BadAddress:
            return False
    if isinstance(listening, Endpoint):
        return listening.kind == "unix"
    host = listening.host
    if ":" in host:
        return IPv6Address(host).is_loopback
    return host.lower() == "localhost" or (bool(_DOTTED_DIGITS.fullmatch(host)) and IPv4Address(host).is_loopback)


def _bad(text: str, reason: str) -> BadAddress:
    text = without_query(text)
    shown = text if len(text) <= _SHOWN_CHARACTERS_COUNT else text[:_SHOWN_CHARACTERS_COUNT] + "..."
    return BadAddress(f"bad address {shown!r}: {reason}")


def _kind(text: str) -> str:
    return text.partition(":")[0].lower() if ":" in text else ""


def _port(text: str, port: str, lowest: int = 1) -> int:
    if not port:
        raise _bad(text, f"the port is missing: {_FORMS}")
    if not _DIGITS.fullmatch(port) or not lowest <= int(port) <= 65535:
        raise _bad(text, f"the port must be a number from {lowest} to 65535, not {port[:_SHOWN_CHARACTERS_COUNT]!r}")
    return int(port)


def _host(text: str, host: str) -> str:
    if _DOTTED_DIGITS.fullmatch(host):
        try:
            return str(IPv4Address(host))
        except AddressValueError as error:
            raise _bad(text, f"{host[:_SHOWN_CHARACTERS_COUNT]!r} is not an IPv4 address") from error
    if host.lower() in LISTENING_KINDS:
        raise _bad(
            text,
            (
                f"{host!r} is the prefix of a Twisted endpoint string, which is not allowed here; if a host has this name, use "
                "host.domain"
            ),
        )
    if host and (len(host) > 253 or not _HOST_NAME.fullmatch(host)):
        raise _bad(text, f"{host[:_SHOWN_CHARACTERS_COUNT]!r} is not a host name")
    return host


def _ipv6(text: str, host: str) -> str:
    zone = host.partition("%")[2]
    try:
        if zone and not _ZONE.fullmatch(zone):
            raise AddressValueError
        return str(IPv6Address(host))
    except AddressValueError as error:
        raise _bad(text, f"{host[:_SHOWN_CHARACTERS_COUNT]!r} is not an IPv6 address") from error
