"""A running program with a limited user keeps working when users are enabled in its cluster."""

from contextlib import contextmanager

import pytest

from hraft import BlockingClient, OutcomeUnknown, read_credentials
from hraft.auth.users import hash_token, line_of
from hraft.client.drivers.blocking import BlockingDriver
from hraft.client.drivers.interface import ResponseLost
from hraft.kv.users import Rule, User
from tests.support.client_threads import in_thread

pytestmark = pytest.mark.integration


@pytest.fixture
def node(cluster):
    return cluster.start(1)[0]


@contextmanager
def running_program(node, tmp_path):
    """Yield a client that has written without a login. The next start of the node enables users."""
    admin = User("ada", "admin", tokens=(hash_token("other"),))
    limited = User("web", "write", tokens=(hash_token("secret"),), rules=(Rule(b"web/", "write"),))
    for name, content in (("users", line_of(admin) + b"\n" + line_of(limited)), ("token", b"secret")):
        (tmp_path / name).touch(0o600)
        (tmp_path / name).write_bytes(content)
    node.options = ("--auth", f"file:{tmp_path}/users")
    with BlockingClient(node.http_address, credentials=read_credentials(f"{tmp_path}/token")) as client:
        with client.lock("web/lock"):
            client.increment("web/count")
        yield client


def restart(node):
    node.terminate()
    node.start().wait_until_started()


@in_thread
def test_the_program_writes_and_locks_again(node, tmp_path):
    with running_program(node, tmp_path) as client:
        restart(node)
        client.increment("web/count")
        with client.lock("web/lock"):
            client.increment("web/count")
        assert "3" == client.get("web/count").text


@in_thread
def test_a_write_whose_response_was_lost_is_not_executed_again(node, tmp_path, monkeypatch):
    send = BlockingDriver.send

    async def lose_the_response(*arguments, **options):
        response = await send(*arguments, **options)
        if "web/count" not in repr(arguments):
            return response
        monkeypatch.setattr(BlockingDriver, "send", send)
        restart(node)
        raise ResponseLost("the node has restarted")

    with running_program(node, tmp_path) as client:
        monkeypatch.setattr(BlockingDriver, "send", lose_the_response)
        with pytest.raises(OutcomeUnknown):
            client.increment("web/count")
        assert "2" == client.get("web/count").text
        client.increment("web/count")
        assert "3" == client.get("web/count").text
