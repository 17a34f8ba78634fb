"""docs/errors.md has each alarm, and each error whose message does not contain the solution."""

from __future__ import annotations

import ast
import re
from functools import cache

from hraft import errors
from hraft.node.health import ADVICE
from hraft.web import openapi
from tests.support.paths import ROOT

ALARMS, _, PAGE = (ROOT / "docs" / "errors.md").read_text("utf-8").partition("## Error messages")
#: Exceptions whose messages operators see. Errors about damaged files share one row.
KINDS = {"UsageError", "DirectoryUnusable", "PortUnusable", "BadAddress", "FormatUnknown"}
KINDS |= {"CertificateUnusable", "BadUserFile", "WrongPeer", "ChangeRefused"}
#: Functions whose argument at this position is an error code.
CODE_PLACES = {"Problem": 1, "retry_later": 0}
GAP = "…"
#: A message with one of these needs no row: it says what to do or what is valid, or ends with the reason of the system.
ADVICE_VERBS = "add|check|correct|create|join|omit|pass|remove|renew|replace|run|save|start|stop|upgrade|use|write"
EXPLANATION = re.compile(
    rf"[;:.,(] (?:(?:if|to|for) [^,;]+, )?(?:{ADVICE_VERBS})\b"
    rf"|\b(?:expected|longer than|must|needs|printable)\b|but a secret has one|docs/errors\.md|: {GAP}(?:; {GAP})?$"
)
#: Messages with fewer letters than this are only parts of other messages.
OWN_LETTERS_COUNT = 12
LOGGED = {"critical", "error"}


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


def refusals() -> list[tuple[str, str]]:
    """Return the location and the text of each error message."""
    found = []
    for path, node in sources():
        if isinstance(node, ast.Raise) and called(node.exc) in KINDS and isinstance(node.exc, ast.Call) and node.exc.args:
            text = sentence(node.exc.args[0])
            if sum(letter.isalpha() for letter in text) >= OWN_LETTERS_COUNT:
                found.append((f"{path}:{node.lineno}", text))
    return found


def codes() -> set[str]:
    """Return all error codes of the HTTP API."""
    found = {kind.code for kind in errors.REQUEST_ERRORS} | {*openapi._STATUS_OF}
    for _, node in sources():
        place = CODE_PLACES.get(called(node))
        if place is not None and isinstance(node, ast.Call) and len(node.args) > place:
            argument = node.args[place]
            found |= {argument.value} if isinstance(argument, ast.Constant) else set()
        if isinstance(node, ast.keyword) and node.arg == "code" and isinstance(node.value, ast.Constant):
            found.add(str(node.value.value))
    return {code for code in found if isinstance(code, str)}


def code_rows() -> list[list[str]]:
    """Return the rows about HTTP error codes."""
    return [row for row in rows() if re.fullmatch("(`[a-z_]+`(, )?)+", row[0])]


def test_every_row_has_a_code_of_today() -> None:
    """Clients log these codes, and operators search for them. A code whose message says everything needs no row."""
    told = {code for row in code_rows() for code in re.findall("`([a-z_]+)`", row[0])}
    assert set() == told - codes()
    assert len(told) > 25
    assert [] == [row for row in code_rows() if len(row) < 3 or not row[2]]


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


def needs_row(text: str) -> bool:
    """Return whether neither the message nor a row of the page says what to do."""
    return not EXPLANATION.search(text) and not any(re.search(pattern(phrase), text.replace(GAP, "....")) for phrase in PHRASES)


def test_every_error_has_a_solution() -> None:
    """Either in its message, or in a row of docs/errors.md."""
    found = refusals()
    assert len(found) > 50
    assert [] == [f"{where}: {text}" for where, text in found if needs_row(text)]


def test_logged_problems_have_a_solution() -> None:
    """Operators receive alerts for log lines with the level error or critical."""
    said = [
        re.sub(r"\{\w+\}", GAP, sentence(node.args[0]))
        for _, node in sources()
        if isinstance(node, ast.Call) and called(node) in LOGGED and "_log" in ast.unparse(node.func) and node.args
    ]
    assert len(said) > 4
    assert [] == [text for text in said if needs_row(text)]


def test_every_alarm_has_a_section() -> None:
    """The log line of an alarm links to it."""
    assert set() == set(ADVICE) - set(re.findall(r"^### (\w+)$", ALARMS, re.MULTILINE))


def test_no_row_is_of_the_past() -> None:
    """Phrases that no longer occur in hraft waste the reader's time. Codes are checked above."""
    texts = [sentence(node) for _, node in sources() if isinstance(node, ast.Constant | ast.JoinedStr)]
    everything = "\n".join(text.replace(GAP, "....") for text in texts)
    ours = [phrase for phrase in PHRASES if not re.fullmatch("[a-z_]+", phrase)]
    ours += phrases(
        (ROOT / "docs" / "security.md").read_text("utf-8").partition("### When it does not work")[2].partition("\n## ")[0]
    )
    #: Messages of the operating system, Twisted and the hraft command.
    others = {
        "cannot listen on ...: Address already in use",
        "not recognized",
        "nothing was changed; repeat the command with --yes",
    }
    assert [] == [phrase for phrase in ours if phrase not in others and not re.search(pattern(phrase), everything)]
