"""Each way to connect that the manual names, with real sockets and real handshakes.

All nodes require a login. `mutual` also requires a client certificate, and `public` does not. SSL_CERT_FILE adds the authority of
the tests to those of the system. The ways that need further nodes or programs are in
test_handshakes_of_programs.py.
"""

from importlib import import_module
from pathlib import Path
from urllib.parse import quote

import pytest
from pytest_twisted import ensureDeferred
from treq.client import HTTPClient
from twisted.internet import reactor
from twisted.internet.ssl import Certificate
from twisted.web.client import Agent, BrowserLikePolicyForHTTPS, HTTPConnectionPool

from hraft import AsyncioClient, BlockingClient, Credentials, TwistedClient, Unavailable, read_credentials
from tests.support.client_runners import in_asyncio
from tests.support.etcdctl import etcdctl, needs_etcd
from tests.support.handshakes import (
    COMMANDS,
    PASSWORD,
    TOKEN,
    USER,
    curl,
    hraft,
    ipv6,
    ipv6_tls,
    mutual,
    needs_ipv6,
    public,
    secured,
    tls_options,
    tls_variables,
)
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.requirements import needs_library, needs_posix, needs_program

__all__ = ["ipv6", "ipv6_tls", "mutual", "public", "secured"]  # Fixtures.

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("may_block"), needs_posix]


def set_variables(monkeypatch, variables):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)


# --- the clients ------------------------------------------------------------------------------------

#: The node, the arguments and the environment variables of each way.
WAYS = {
    "arguments": lambda secured: (
        "mutual",
        {
            "cacert": secured.ca,
            "cert": secured.of_client.certificate,
            "key": secured.of_client.key,
            "credentials": Credentials.of_token(TOKEN),
        },
        {},
    ),
    "password": lambda secured: ("public", {"cacert": secured.ca, "credentials": Credentials.of_password(USER, PASSWORD)}, {}),
    "file": lambda secured: ("public", {"cacert": secured.ca, "credentials": read_credentials(secured.login_file)}, {}),
    "variables": lambda secured: ("mutual", {}, {**tls_variables(secured), "HRAFT_TOKEN_FILE": secured.token_file}),
    "system": lambda secured: ("public", {}, {"SSL_CERT_FILE": secured.ca, "HRAFT_USER": USER, "HRAFT_PASSWORD": PASSWORD}),
    "system and certificate": lambda secured: (
        "mutual",
        {"cert": secured.of_client.certificate, "key": secured.of_client.key},
        {"SSL_CERT_FILE": secured.ca, "HRAFT_USER": USER, "HRAFT_PASSWORD_FILE": secured.password_file},
    ),
    "ipv6": lambda secured: ("ipv6", {}, {"HRAFT_TOKEN": TOKEN}),
    "ipv6 with tls": lambda secured: ("ipv6_tls", {}, {**tls_variables(secured), "HRAFT_TOKEN": TOKEN}),
}


async def write_and_watch(kind, arguments):
    """Return the value that a watch sees. It has a connection of its own."""
    async with kind(**arguments) as client, client.watch("seen") as watch:
        await client.put("seen", "yes")
        return (await anext(watch)).events[0].record.value


async def seen_by(kind, arguments):
    if kind is TwistedClient:
        return await write_and_watch(kind, arguments)
    if kind is AsyncioClient:
        return in_asyncio(write_and_watch(kind, arguments))
    with kind(**arguments) as client, client.watch("seen") as watch:
        client.put("seen", "yes")
        return next(watch).events[0].record.value


@pytest.mark.parametrize("kind", [AsyncioClient, BlockingClient, TwistedClient])
@pytest.mark.parametrize("way", [pytest.param(way, marks=needs_ipv6) if "ipv6" in way else way for way in WAYS])
@ensureDeferred
async def test_a_client(request, secured, monkeypatch, kind, way):
    node, arguments, variables = WAYS[way](secured)
    url = request.getfixturevalue(node)
    if arguments:
        arguments["endpoints"] = url
    else:
        variables["HRAFT_ENDPOINTS"] = url
    set_variables(monkeypatch, variables)
    assert b"yes" == await seen_by(kind, arguments)


@pytest.mark.parametrize("kind", [AsyncioClient, BlockingClient, TwistedClient])
@ensureDeferred
async def test_a_client_refuses_an_authority_that_the_system_does_not_have(public, kind):
    async def ask():
        async with kind(public) as client:
            await client.status(public)

    async def ask_with_each_kind():
        if kind is TwistedClient:
            await ask()
        elif kind is AsyncioClient:
            in_asyncio(ask())
        else:
            with kind(public) as client:
                client.status(public)

    with pytest.raises(Unavailable, match="unknown authority"):
        await ask_with_each_kind()


@ensureDeferred
async def test_a_twisted_client_with_its_own_http_client(secured, public):
    authority = Certificate.loadPEM(Path(secured.ca).read_bytes())
    pool = HTTPConnectionPool(reactor)
    pool.retryAutomatically = False
    http_client = HTTPClient(Agent(reactor, BrowserLikePolicyForHTTPS(trustRoot=authority), pool=pool))
    async with TwistedClient(public, http_client=http_client, credentials=Credentials.of_token(TOKEN)) as client:
        await client.put("own", "yes")
        assert "yes" == (await client.get("own")).text
    await pool.closeCachedConnections()


# --- the command ------------------------------------------------------------------------------------


@pytest.mark.parametrize("name", ["put", "bench"])
def test_a_command_with_options(secured, mutual, name):
    words, expected = COMMANDS[name]
    login = ["--user", USER, "--password-file", secured.password_file]
    assert expected in hraft(secured, "-e", mutual, *tls_options(secured), *login, *words)


# --- the adapters -----------------------------------------------------------------------------------


@needs_library("limits", "limits")
@pytest.mark.parametrize("half", ["", "async+"])
@pytest.mark.parametrize("way", ["variables", "password", "token"])
def test_the_storage_of_limits(secured, mutual, monkeypatch, half, way):
    from limits.storage import storage_from_string

    import_module("hraft.contrib.limits")  # It registers the schemes.

    options = {"deadline_seconds": PATIENCE_SECONDS}
    if way == "variables":
        set_variables(monkeypatch, {"HRAFT_ENDPOINTS": mutual, "HRAFT_TOKEN_FILE": secured.token_file, **tls_variables(secured)})
        uri = "hraft://"
    else:
        options.update(cacert=secured.ca, cert=secured.of_client.certificate, key=secured.of_client.key)
        login = f"{USER}:{quote(PASSWORD, safe='')}" if way == "password" else f":{TOKEN}"
        uri = f"hrafts://{login}@{mutual.removeprefix('https://')}"
    count = storage_from_string(half + uri, **options).incr(half + way, 60, 2)
    assert 2 == (in_asyncio(count) if half else count)


@needs_library("celery", "celery")
def test_the_scheduler_of_celery(secured, mutual, monkeypatch):
    from celery import Celery

    from hraft.contrib.celery import Scheduler

    set_variables(monkeypatch, {"HRAFT_ENDPOINTS": mutual, "HRAFT_TOKEN_FILE": secured.token_file, **tls_variables(secured)})
    beat = Scheduler(Celery("shop", broker="memory://", set_as_current=False))
    try:
        with BlockingClient() as client:
            assert wait_until(lambda: (beat.tick(), client.count("celery/shop/"))[1], "the beat has written a key")
    finally:
        beat.close()


# --- other programs ---------------------------------------------------------------------------------


@needs_program("curl")
def test_curl(secured, mutual):
    """It offers HTTP/2, too."""
    assert "200" == curl(*tls_options(secured), f"{mutual}/v1/kv/a")


@needs_etcd
def test_etcdctl(secured, mutual):
    assert "OK\n" == etcdctl(mutual, *tls_options(secured), "--user", USER, "--password", PASSWORD, "put", "a", "1")
