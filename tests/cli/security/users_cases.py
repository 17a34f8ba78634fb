"""What test_users.py shares with its slow tests in tests/slow/edges/cli/security."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner

from hraft.cli import main
from hraft.client.wire.messages import Request, Response
from tests.support.users_doubles import EVERYBODY, SharedUsers


def run(*words: str, stdin: str = "", code: int = 0) -> str:
    """Run `hraft users`, check its exit code, and return its stdout and stderr."""
    result = CliRunner().invoke(main, ["users", *words], input=stdin, prog_name="hraft")
    assert code == result.exit_code, result.output
    return result.output


@pytest.fixture
def file(tmp_path: Path) -> str:
    return str(tmp_path / "users")


class SiteClient:
    """A client of one node, with an admin's login or another one."""

    def __init__(self, site: SharedUsers, authorization: str | None = EVERYBODY["admin"]) -> None:
        self._site = site
        self._authorization = authorization
        self._caller = self

    async def call(self, request: Request) -> Response:
        reply = self._site.ask(request.method, request.path, request.body, Authorization=str(self._authorization))
        return Response("http://a:1", reply.status, reply.headers, reply.body)
