"""A command line without a cluster: the client is scripted, and nothing waits."""

import io
import json
import sys
from collections.abc import AsyncIterator
from itertools import cycle
from typing import Any

from click.testing import CliRunner, Result
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from hraft.cli import main
from hraft.cli.printing import Printing
from hraft.cli.session import Body, Runner, Session
from hraft.client.errors import Unavailable
from hraft.client.results import Change, KeyValue
from hraft.client.wire.messages import Request, Response

PAIR = KeyValue(b"a", b"1", 3, 7, 2, None)
BINARY = KeyValue(b"\xff", b"\x1b[31m\x00", 4, 4, 1, 9)


class Changes:
    """A watch that has these changes and then ends."""

    def __init__(self, changes: list[Change]) -> None:
        self.changes = changes

    async def __aenter__(self) -> AsyncIterator[Change]:
        return self.each()

    async def __aexit__(self, *_: object) -> None:
        pass

    async def each(self) -> AsyncIterator[Change]:
        for change in self.changes:
            yield change


class DoubleCaller:
    """The time of a client, in which pauses take none, and the statuses that a load balancer at http://a:1 returns in turn."""

    last_url = "http://a:1"

    def __init__(self, *behind: dict[str, Any]) -> None:
        self.driver = self.scope = self
        self.now = 0.0
        self.behind = cycle(behind) if behind else None

    def seconds(self) -> float:
        return self.now

    async def pause(self, seconds: float) -> None:
        self.now += seconds

    async def call_node(self, url: str, request: Request, is_anonymous: bool = False) -> Response:
        if self.behind is None or (url, request.path) != (self.last_url, "/v1/status"):
            raise Unavailable(f"{url} does not answer")
        return Response(url, 200, body=json.dumps(next(self.behind)).encode())


class DoubleClient:
    """Answers with what it was given, or fails with it; remembers what was asked."""

    def __init__(self, **answers: Any) -> None:
        self.answers = answers
        self._caller = DoubleCaller()
        self.asked: list[tuple[str, tuple[Any, ...], dict[str, Any]]] = []

    def __getattr__(self, name: str) -> Any:
        answer = self.answers[name]

        def note(arguments: tuple[Any, ...], options: dict[str, Any]) -> None:
            self.asked.append((name, arguments, options))

        async def call(*arguments: Any, **options: Any) -> Any:
            note(arguments, options)
            if isinstance(answer, Exception):
                raise answer
            return answer

        async def items(*arguments: Any, **options: Any) -> AsyncIterator[Any]:
            note(arguments, options)
            for each in answer:
                yield each

        def watch(*arguments: Any, **options: Any) -> Any:
            note(arguments, options)
            return Changes(answer)

        return {"items": items, "watch": watch}.get(name, call)


class Terminal(io.StringIO):
    """Says of itself that people are watching."""

    def isatty(self) -> bool:
        return True


class DoubleSession(Session):
    """Awaits what is asked at once. What would have to wait is a defect of the test."""

    def __init__(self, client: Any, printing: Printing) -> None:
        super().__init__(printing, "http://a:1,http://b:2", 5.0)
        self.client = client
        self.caller = getattr(client, "_caller", None)

    def outcome_of(self, body: Body, runner: Runner) -> Any:
        done: list[Any] = []
        Deferred.fromCoroutine(body(self.client)).addBoth(done.append)
        [outcome] = done
        if isinstance(outcome, Failure):
            outcome.raiseException()
        return outcome


def run(client: Any, *words: str, is_json: bool = False, is_terminal: bool = False, stdin: bytes = b"") -> tuple[Result, str]:
    """One command; its result, and what it printed."""
    out = Terminal() if is_terminal else io.StringIO()
    session = DoubleSession(client, Printing(is_json, out))
    result = CliRunner().invoke(main, list(words), obj=session, input=io.BufferedReader(io.BytesIO(stdin)), prog_name="hraft")
    if result.exception is not None and not isinstance(result.exception, SystemExit):
        raise result.exception
    sys.stdout.flush()
    return result, out.getvalue() or result.stdout
