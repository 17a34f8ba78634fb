"""Values, tables and help texts. Printed data never controls a terminal."""

import io
import json
from unittest import TestCase

import pytest

from hraft.cli.printing import Printing, field, shortened, shown
from tests.cli.cli_doubles import DoubleClient, Terminal, run
from tests.support.requirements import needs_posix


class TextTests(TestCase):
    def test_bytes_for_people(self) -> None:
        """Readable, on one line, harmless."""
        self.assertEqual("a\\nb\\u2028é\\xff", shown("a\nb\u2028é".encode() + b"\xff"))
        self.assertEqual(60, len(shortened(b"x" * 1000)))
        self.assertEqual({"k": "é"}, field("k", "é".encode()))
        self.assertEqual({"k_base64": "/w=="}, field("k", b"\xff"))

    def test_completion(self) -> None:
        """For each shell that click knows."""
        for shell in ("bash", "zsh", "fish"):
            result, out = run(DoubleClient(), "completion", shell)
            self.assertEqual(0, result.exit_code)
            self.assertIn("_HRAFT_COMPLETE", out)

    def test_help_of_every_command(self) -> None:
        """Each says what it does, and exit codes are explained."""
        from hraft.cli import main

        self.assertIn("Outcome unknown", run(DoubleClient(), "--help")[0].stdout)
        for name in main.commands:
            result, _ = run(DoubleClient(), name, "--help")
            self.assertEqual(0, result.exit_code)
            lines = result.stdout.splitlines()
            self.assertGreaterEqual(len(lines), 5, name)
            self.assertFalse([line for line in lines[1:] if line.endswith("...")], "click has cut off a sentence")


def test_nothing_that_is_printed_controls_a_terminal() -> None:
    """Ids, keys and texts of a cluster are untrusted; a pipe gets them unchanged."""
    for is_terminal in (True, False):
        out = Terminal() if is_terminal else io.StringIO()
        printing = Printing(False, out)
        printing.line("node\x1b[2J")
        printing.table(["ID"], [["node\x9b2J"]])
        printing.document({"id": "node\x9b2J"})
        printing.raw("node\x9b2J \u202e\n".encode())
        assert is_terminal == (
            "\x1b[2J" not in out.getvalue() and "\x9b" not in out.getvalue() and "\u202e" not in out.getvalue()
        )


def test_json_on_a_terminal_stays_json() -> None:
    """Users copy it from there."""
    out, document = Terminal(), {"key": "a\x7f\x9b31m\u202e\U000e0001\n é"}
    Printing(True, out).document(document)
    Printing(False, out).raw(f"{json.dumps(document, ensure_ascii=False)}\n".encode())
    assert [document] * 2 == [json.loads(line) for line in out.getvalue().splitlines()]
    assert out.getvalue().replace("\n", "").isprintable()


@needs_posix
def test_errors_do_not_control_a_terminal() -> None:
    """They quote arguments, names of files, and what nodes have answered."""
    for words in (["lock", "a", "\x9b31m"], ["get", "--\x9b31m"], ["\x9b31m"], ["txn", "\x9b31m"], ["log", "cat", "\x9b31m"]):
        result, _ = run(DoubleClient(), *words)
        assert result.exit_code != 0
        assert "\\x9b31m" in result.stderr
        assert "\x9b" not in result.stderr


def test_a_long_key_does_not_widen_the_table(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its own row is longer, and the key is complete, because users copy it. Values end at the edge of the terminal."""
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("NO_COLOR", "1")
    out = Terminal()
    rows = [("a", "1", "v" * 60), ("k" * 1024, "2", "v"), ("l" * 39, "3", "v" * 60), ("b", "4", "v")]
    Printing(False, out).table(("KEY", "REVISION", "VALUE"), rows, is_last_cut=True)
    _, first, long, other, last = out.getvalue().splitlines()
    assert (80, 80, 52) == (len(first), len(other), len(last))
    assert f"{'k' * 1024}  2         v" == long


def _report_everything(printing: Printing) -> None:
    printing.result({"id": 1}, "first", "second")
    printing.confirmation({"revision": 2}, "revision 2")
    printing.listing([{"key": "a"}], ("KEY",), [("a",)])
    printing.remark("all is well")
    printing.error("Refused", "no room", keys=["a"])
    printing.hint("to make room:", "hraft del a")


def test_text_in_a_pipe_has_no_confirmation(capsys):
    _report_everything(Printing(False))
    out, errors = capsys.readouterr()
    assert out.splitlines() == ["first", "second", "a", "all is well"]
    assert errors.splitlines() == ["hraft: no room", "hraft: to make room:", "  hraft del a"]


def test_json_has_no_remarks_or_hints(capsys):
    _report_everything(Printing(True))
    out, errors = capsys.readouterr()
    assert out.splitlines() == ['{"id": 1}', '{"revision": 2}', '{"key": "a"}']
    assert json.loads(errors) == {"error": "Refused", "detail": "no room", "keys": ["a"]}
