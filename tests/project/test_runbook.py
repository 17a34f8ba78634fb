"""docs/reference/errors.md has each alarm, and its statuses and messages are those of the source."""

import ast
import re
from functools import cache

import pytest

from hraft.node.health import ADVICE
from hraft.web import openapi
from tests.support.paths import ROOT

pytestmark = pytest.mark.integration

ALARMS, _, PAGE = (ROOT / "docs" / "reference/errors.md").read_text("utf-8").partition("## Error messages")
GAP = "…"


@cache
def sources() -> list[tuple[str, ast.AST]]:
    """Return all syntax tree nodes of the modules whose messages operators see."""
    found: list[tuple[str, ast.AST]] = []
    for path in sorted((ROOT / "hraft").rglob("*.py")):
        is_about_directories = {"data_directory.py", "recovery.py", "doctor", "credentials.py", "certs.py"} & set(path.parts[-2:])
        if is_about_directories or not {"simulation", "client", "cli"} & set(path.relative_to(ROOT).parts):
            found += ((path.relative_to(ROOT).as_posix(), node) for node in ast.walk(ast.parse(path.read_text("utf-8"))))
    return found


def called(node: ast.AST | None) -> str:
    return ast.unparse(node.func).split(".")[-1] if isinstance(node, ast.Call) else ""


def sentence(node: ast.AST) -> str:
    """Return a message with gaps instead of its values."""
    if isinstance(node, ast.Constant):
        return str(node.value)
    if isinstance(node, ast.JoinedStr):
        return "".join(sentence(part) for part in node.values)
    return sentence(node.left) + sentence(node.right) if isinstance(node, ast.BinOp) else GAP


def rows(page: str = PAGE) -> list[list[str]]:
    """Return the cells of each table row of the page."""
    return [line.strip("| ").split(" | ") for line in page.splitlines() if line.startswith("| ") and "---" not in line]


def pattern(phrase: str) -> str:
    """Return the pattern of a phrase of the page: `...` matches anything, and a quoted name matches any name."""
    anything = re.sub(r"'\w+'", "...", phrase)
    return ".*".join(re.escape(part) for part in anything.split("..."))


def phrases(page: str) -> list[str]:
    """Return the quoted messages in the first column of the tables of a page."""
    return [phrase for row in rows(page) for phrase in re.findall("`([^`]+)`", row[0])]


PHRASES = phrases(PAGE)


def code_rows() -> list[list[str]]:
    """Return the rows about HTTP error codes."""
    return [row for row in rows() if re.fullmatch("(`[a-z_]+`(, )?)+", row[0])]


def statuses() -> set[tuple[str, str]]:
    """Return the error codes with their HTTP status, where the program names both in one place."""
    found = {(code, str(status)) for code, status in openapi._STATUS_OF.items()}
    for _, node in sources():
        if isinstance(node, ast.Call) and called(node) == "Problem":
            status, code, *_ = (argument.value if isinstance(argument, ast.Constant) else "" for argument in node.args)
            found |= {(str(code), str(status))} if status and code else set()
        elif isinstance(node, ast.Call) and called(node) == "retry_later" and isinstance(node.args[0], ast.Constant):
            found.add((str(node.args[0].value), "503"))
    return found


def test_every_row_has_the_status() -> None:
    """Clients decide by the status whether to try again."""
    told = {
        (code, status)
        for first, second, *_ in code_rows()
        for code in re.findall("`([a-z_]+)`", first)
        for status in re.findall(r"\b\d{3}\b", second)
    }
    named = {code for code, _ in told}
    found = {(code, status) for code, status in statuses() if code in named}
    assert len(found) > 20
    assert set() == found - told


def test_every_alarm_has_a_section() -> None:
    """The log line of an alarm links to it."""
    assert set() == set(ADVICE) - set(re.findall(r"^### (\w+)$", ALARMS, re.MULTILINE))


def test_every_alert_is_named() -> None:
    """An operator searches the page for the name in a notification."""
    alerts = re.findall(r"- alert: (\w+)", (ROOT / "hraft" / "deploy" / "prometheus-alerts.yml").read_text("utf-8"))
    assert len(alerts) > 20
    assert set() == set(alerts) - set(re.findall(r"\w+", ALARMS))


def test_no_row_is_of_the_past() -> None:
    """Phrases that no longer occur in hraft waste the reader's time. tests/project/test_error_codes.py checks the codes."""
    texts = [sentence(node) for _, node in sources() if isinstance(node, ast.Constant | ast.JoinedStr)]
    everything = "\n".join(text.replace(GAP, "....") for text in texts)
    ours = [phrase for phrase in PHRASES if not re.fullmatch("[a-z_]+", phrase)]
    ours += phrases((ROOT / "docs" / "operate/security.md").read_text("utf-8"))
    #: Messages of the operating system, Python's `ssl`, Twisted and the hraft command.
    others = {
        "cannot listen on ...: Address already in use",
        "not recognized",
        "the certificate is not valid for '...'",
        "nothing was changed; repeat the command with --yes",
    }
    assert [] == [phrase for phrase in ours if phrase not in others and not re.search(pattern(phrase), everything)]
