"""Skips the test files in which `-m` can select no test. Importing them would take time, and can need further packages."""

import ast
import re
from pathlib import Path

import pytest

#: The marks that whole files have in their `pytestmark`. Such a file has no tests with the mark `slow`.
FILE_MARKS = {"edge", "integration", "long"}
#: An assignment to `pytestmark`, which is either a list over several lines or a single line.
PYTESTMARK = re.compile(r"^pytestmark = (?:\[\n(?s:.*?)^\]|.*)", re.MULTILINE)
MARK = re.compile(r"\bpytest\.mark\.(\w+)")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Return True for a file to skip. pytest takes None to mean that its own rules decide."""
    if collection_path.match("test_*.py") and is_ruled_out(collection_path.read_text("utf-8"), config.getoption("markexpr")):
        return True
    return None


def is_ruled_out(source: str, expression: str) -> bool:
    """Return whether the source of a test file shows that the expression of `-m` selects none of its tests."""
    file_marks = FILE_MARKS.intersection(MARK.findall("".join(PYTESTMARK.findall(source))))
    conditions = _conditions(expression)
    if any(f"not {mark}" in conditions for mark in file_marks):
        return True
    required_marks = conditions & FILE_MARKS
    if file_marks and "slow" in conditions:
        required_marks.add("slow")
    return any(f"pytest.mark.{mark}" not in source for mark in required_marks)


def _conditions(expression: str) -> set[str]:
    """Return the parts of an expression that `and` joins at its top level."""
    try:
        tree = ast.parse(expression, mode="eval").body
    except SyntaxError:
        # The expression is empty, or pytest will report the mistake.
        return set()
    if isinstance(tree, ast.BoolOp) and isinstance(tree.op, ast.And):
        return {ast.unparse(part) for part in tree.values}
    return {ast.unparse(tree)}
