"""Reads all keys and leases of a running etcd through its JSON gateway."""

from contextlib import suppress
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec

from hraft.cli.printing import Printing
from hraft.cli.store.progress import progress
from hraft.client.drivers.blocking import BlockingDriver
from hraft.client.drivers.interface import HttpRequest, NoResponse
from hraft.client.drivers.tls import TlsFiles
from hraft.errors import BadAddress, HraftError
from hraft.net.addresses import check_not_only_port, is_loopback

#: The most keys to request from etcd in one page. It is small, because each key with its value can be 1.5 MiB.
_PAGE_KEYS_COUNT: Final = 100
#: If the values of a page total less than this, the page size doubles, up to `_PAGE_KEYS_COUNT`. This undoes the halving after a
#: page that was too large.
_SMALL_PAGE_BYTES: Final = 1024 * 1024
_TIMEOUT_SECONDS: Final = 30.0
#: Maps a substring of an etcd error message to the advice that is appended to the message.
_ADVICE: Final = {
    "404 page not found": "start etcd with its JSON gateway: `enable-grpc-gateway: true` in its --config-file",
    "CommonName": "pass an --etcd-cert without a common name, and log in with ETCDCTL_USER=name:password",
    "user name is empty": "set ETCDCTL_USER=name:password",
    "permission denied": "set ETCDCTL_USER to a user who may read all keys, such as root",
    "has been compacted": "stop the programs that write to etcd, and repeat the command",
}


class Pair(msgspec.Struct, frozen=True, gc=False):
    """An etcd key with its value. `lease` is 0 if the key has no lease."""

    key: bytes
    create_revision: int
    value: bytes = b""
    lease: int = 0


class Contents(msgspec.Struct, frozen=True):
    """A snapshot of etcd at `revision`.

    `pairs` holds the keys in the order of their creation. `ttls_seconds` maps each lease id to the lease's time to live.
    """

    revision: int
    pairs: list[Pair]
    ttls_seconds: dict[int, int]


class _Header(msgspec.Struct):
    revision: int


class _Page(msgspec.Struct):
    header: _Header
    kvs: list[Pair] = []
    more: bool = False
    count: int = 0


class _Lease(msgspec.Struct):
    id: int = msgspec.field(name="ID", default=0)
    #: The lease's remaining time, rounded down to seconds. It is -1 if the lease has expired or was revoked.
    remaining_seconds: int = msgspec.field(name="TTL", default=0)
    ttl_seconds: int = msgspec.field(name="grantedTTL", default=0)


class _Leases(msgspec.Struct):
    leases: list[_Lease] = []


class _Login(msgspec.Struct):
    token: str


class _Rejected(HraftError):
    """etcd has responded with an error."""


def url_of(address: str, has_certificates: bool, has_password: bool) -> str:
    """Return the URL of etcd. As in etcdctl, certificates select TLS for an address without a scheme.

    Raises BadAddress, also if a password would be sent in plain text although the user may expect TLS.
    """
    has_scheme = "://" in address
    url = address.rstrip("/") if has_scheme else f"{'https' if has_certificates else 'http'}://{address.rstrip('/')}"
    if "@" in url:
        raise BadAddress("the address of etcd must not contain a user; set ETCDCTL_USER=name:password")
    try:
        parts = urlsplit(url)
        is_valid = parts.scheme in ("http", "https") and parts.port != 0 and all("!" <= each <= "~" for each in url)
    except ValueError:
        is_valid = False
    if not is_valid or not parts.hostname or "," in url:
        raise BadAddress(f"{address!r} is not a single etcd address, such as https://localhost:2379")
    check_not_only_port(parts.netloc)
    if has_password and parts.scheme == "http":
        if has_certificates:
            raise BadAddress(f"{url} would get the password in plain text; use https://, or pass no certificates for etcd")
        if not has_scheme and not is_loopback(parts.netloc if parts.port else f"{parts.netloc}:80"):
            raise BadAddress(f"{address} would get the password in plain text; use https://{address}, or confirm with {url}")
    return parts.geturl()


def driver_for(url: str, cacert: str | None, cert: str | None, key: str | None) -> BlockingDriver:
    """Return an HTTP driver for requests to etcd. It uses no proxy and follows no redirects. Raises CertificateUnusable."""
    if not url.startswith("https:"):
        cacert = cert = None
    # Without `key`, the private key is read from the certificate file. The environment is ignored, because HRAFT_CACERT,
    # HRAFT_CERT and HRAFT_KEY are meant for the hraft cluster, not for etcd.
    return BlockingDriver(TlsFiles(cacert, cert, cert and (key or cert), environment={}))


class Etcd:
    """A client that reads from a running etcd. `login` is (user name, password) or None. All errors are HraftErrors."""

    def __init__(self, driver: BlockingDriver, url: str, login: tuple[str, str] | None) -> None:
        self._driver = driver
        self._url = url
        self._login = login
        self._token: str | None = None

    async def contents(self, printing: Printing) -> Contents:
        """Return all keys at one revision, and all leases. Keys whose lease has ended since that revision are left out."""
        first = await self._first_page()
        revision, start, limit, has_more = first.header.revision, b"\0", _PAGE_KEYS_COUNT, True
        pairs: list[Pair] = []
        with progress(printing, "reading", first.count) as advance:
            while has_more:
                try:
                    page = await self._ask("kv/range", _Page, key=start, range_end=b"\0", limit=limit, revision=revision)
                except _Rejected as error:
                    # Older etcd gateways reject responses above 4 MiB. After that error, retry with half as many keys.
                    if limit == 1 or "larger than max" not in str(error):
                        raise
                    limit //= 2
                    continue
                if sum(len(pair.value) for pair in page.kvs) < _SMALL_PAGE_BYTES:
                    limit = min(2 * limit, _PAGE_KEYS_COUNT)
                pairs += page.kvs
                advance(len(page.kvs))
                has_more = page.more and bool(page.kvs)
                start = pairs[-1].key + b"\0" if has_more else start
        if len(pairs) != first.count:
            raise HraftError(f"{self._url} has {first.count} keys, but has returned {len(pairs)}; repeat the command")
        listed = (await self._ask("lease/leases", _Leases)).leases
        ttls_seconds = {}
        for lease in sorted({each.id for each in listed} | {pair.lease for pair in pairs if pair.lease}):
            found = await self._ask("lease/timetolive", _Lease, ID=str(lease))
            if found.remaining_seconds >= 0 and found.ttl_seconds:
                ttls_seconds[lease] = found.ttl_seconds
        living = [pair for pair in pairs if not pair.lease or pair.lease in ttls_seconds]
        return Contents(revision, sorted(living, key=lambda pair: pair.create_revision), ttls_seconds)

    async def revision(self) -> int:
        """Return etcd's current revision."""
        return (await self._first_page()).header.revision

    async def _first_page(self) -> _Page:
        return await self._ask("kv/range", _Page, key=b"\0", range_end=b"\0", count_only=True)

    async def _ask[T](self, call: str, kind: type[T], **members: Any) -> T:
        """Send a request to etcd, and return the response decoded as `kind`.

        If there are credentials, log in before the first request, and again when the auth token has expired.
        """
        if self._token is not None:
            try:
                return await self._send(call, kind, members)
            except _Rejected as error:
                if "invalid auth token" not in str(error) and "revision of auth store is old" not in str(error):
                    raise
        self._token = None
        if self._login is not None:
            name, password = self._login
            try:
                self._token = (await self._send("auth/authenticate", _Login, {"name": name, "password": password})).token
            except _Rejected as error:
                if "authentication is not enabled" not in str(error):
                    raise
                self._login = None
        return await self._send(call, kind, members)

    async def _send[T](self, call: str, kind: type[T], members: dict[str, Any]) -> T:
        headers = {"Content-Type": "application/json"} | ({"Authorization": self._token} if self._token else {})
        body = bytearray()
        try:
            url = f"{self._url}/v3/{call}"
            stream = await self._driver.send(HttpRequest("POST", url, headers, msgspec.json.encode(members), _TIMEOUT_SECONDS))
            while piece := await stream.read(_TIMEOUT_SECONDS):
                body += piece
        except NoResponse as error:
            raise HraftError(f"cannot read from etcd at {self._url}: {error}") from error
        if stream.status != 200:
            text = body[:1000].decode("utf-8", "replace").strip() or f"status {stream.status}"
            with suppress(msgspec.MsgspecError, ValueError, LookupError, TypeError):
                document = msgspec.json.decode(body, type=dict)
                text = str(document.get("error") or document["message"])
            advice = "".join(f"; {advice}" for part, advice in _ADVICE.items() if part in text)
            raise _Rejected(f"{self._url} rejected {call}: {text}{advice}")
        try:
            # `strict=False` is needed because etcd sends numbers as JSON strings.
            return msgspec.json.decode(body, type=kind, strict=False)
        except msgspec.DecodeError as error:
            raise HraftError(f"the response of {self._url} to {call} is not a valid etcd response: {error}") from error
