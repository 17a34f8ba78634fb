"""The slow tests that belong to tests/kv/test_commands.py."""

import json
from unittest import TestCase

from hypothesis import given

from hraft.kv.commands import (
    Command,
    encode_command,
)
from tests.kv.commands_cases import COMMANDS


class CommandTests(TestCase):
    @given(COMMANDS)
    def test_a_command_is_one_line_of_json(self, command: Command) -> None:
        """The journal splits at newlines, and clients may send any bytes."""
        line = encode_command(command)
        self.assertNotIn(b"\n", line)
        self.assertIsInstance(json.loads(line.decode()), dict)
