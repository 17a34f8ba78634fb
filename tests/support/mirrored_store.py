"""A real store in memory, with the `hraft` command and real mirrors on it. It uses no part of the settings reader."""

import json
import logging
import sys
from logging.handlers import BufferingHandler
from types import SimpleNamespace
from typing import NamedTuple

import pytest
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from hraft import InvalidSettings
from hraft.kv.commands import Delete, Set
from tests.cli.cli_doubles import run
from tests.client.client_cases import client_on
from tests.support.fake_cluster import FakeCluster

PREFIX = "p/"
WITH_MODEL = ("--model", "program:Settings")


class Outcome(NamedTuple):
    """The exit code of an import, and the text of its messages. Each error begins with its class name."""

    exit_code: int
    errors: list[str]
    warnings: list[str]

    @property
    def messages(self):
        return "\n".join([*self.errors, *self.warnings])


class MirroredStore:
    """A context manager. Key names are without `PREFIX`."""

    def __init__(self):
        self.cluster = FakeCluster(1)
        self.client = client_on(self.cluster)
        self._handler = BufferingHandler(sys.maxsize)
        self._handler.setLevel(logging.WARNING)
        self._mirrors = []

    def __enter__(self):
        logging.getLogger("hraft").addHandler(self._handler)
        return self

    def __exit__(self, *_):
        for mirror in self._mirrors:
            mirror.close()
        logging.getLogger("hraft").removeHandler(self._handler)

    @property
    def log(self):
        """The warnings of all mirrors."""
        return [record.getMessage() for record in self._handler.buffer]

    def done(self, call):
        """Return the result of a coroutine that does not wait."""
        outcomes = []
        Deferred.fromCoroutine(call).addBoth(outcomes.append)
        self.cluster.advance(0)
        [outcome] = outcomes
        if isinstance(outcome, Failure):
            outcome.raiseException()
        return outcome

    def put(self, name, value):
        self.cluster.apply(Set((PREFIX + name).encode(), value.encode() if isinstance(value, str) else bytes(value)))

    def delete(self, name):
        self.cluster.apply(Delete((PREFIX + name).encode()))

    def keys(self):
        """Return the values by their names, in byte order."""

        async def read():
            return {pair.key.decode().removeprefix(PREFIX): pair.value async for pair in self.client.items(PREFIX)}

        return self.done(read())

    def imports(self, text, kind, *options, model=None, prefix=PREFIX):
        """Run `hraft import` for a file in this format. `WITH_MODEL` in the options refers to `model`."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setitem(sys.modules, "program", SimpleNamespace(Settings=model))
            patch.setattr(sys, "path", list(sys.path))
            patch.setattr(self.client._caller.log, "is_enabled", False)  # The real command turns its client's log off, too.
            words = "import", "-", "--prefix", prefix, "--format", kind, *options
            result, _ = run(self.client, *words, stdin=text.encode(), is_json=True)
        self.cluster.advance(0)
        # Other lines come from the model's code.
        messages = [json.loads(line) for line in result.stderr.splitlines() if line.startswith(('{"error"', '{"warning"'))]
        errors = [f"{message['error']}: {message['detail']}" for message in messages if "error" in message]
        if result.exit_code and not errors:
            errors = [result.output]
        return Outcome(result.exit_code, errors, [message["warning"] for message in messages if "warning" in message])

    def mirror(self, model=None):
        """Return a mirror that has started. Raises InvalidSettings."""
        mirror = self.client.mirror(PREFIX) if model is None else self.client.mirror(PREFIX, model=model)
        self.done(mirror.__aenter__())
        self._mirrors.append(mirror)
        return mirror

    def new_value(self, model):
        """Return the value of a new mirror, or the error that keeps the mirror from starting."""
        try:
            mirror = self.mirror(model)
        except InvalidSettings as error:
            return error
        mirror.close()
        return mirror.value
