"""What a new user sees at Python's prompt. No test makes a request."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import hraft
from hraft.client.transactions import to_bytes


@pytest.fixture
def client():
    client = hraft.BlockingClient("localhost:1", credentials=hraft.Credentials.of_password("ann", "secret"))
    yield client
    with ThreadPoolExecutor() as pool:  # The reactor thread must not block.
        pool.submit(client.close).result()


def test_a_client_shows_only_its_endpoints(client):
    assert "<BlockingClient of http://localhost:1>" == repr(client)
    assert repr(client._wrapped).endswith("Client of http://localhost:1>")


def test_a_password_in_a_url_cannot_reach_the_repr():
    with pytest.raises(hraft.BadAddress):
        hraft.BlockingClient(["http://ann:secret@localhost:1"])


def test_a_lock_shows_its_name(client):
    assert "<BlockingLock 'nightly'>" == repr(client.lock("nightly"))


def test_a_new_mirror_is_loading(client):
    assert "<mirror of 'web/': loading>" == repr(client._wrapped._synchronizer("web/", None, None, 1, None))


@pytest.mark.parametrize("name", ["Client", "AsyncClient", "connect"])
def test_a_guessed_client_names_the_three_clients(name):
    with pytest.raises(AttributeError, match="BlockingClient, AsyncioClient or TwistedClient"):
        getattr(hraft, name)


@pytest.mark.parametrize(
    "what, advice",
    [("a value", r"encode it with json.dumps\(\)$"), ("a key", "select several keys"), ("the name of a lock", "convert it")],
)
def test_the_advice_for_a_collection_depends_on_the_argument(what, advice):
    with pytest.raises(TypeError, match=f"; {advice}"):
        to_bytes(["a"], what)
