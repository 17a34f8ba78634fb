"""The syntax trees of the source, for the tests that check it."""

import ast
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path


@cache
def parsed(path: Path) -> ast.Module:
    """Return the syntax tree of a file. All tests share the tree, so they must not change it."""
    return ast.parse(path.read_text("utf-8"))


def statements_in(block: Iterable[ast.AST]) -> Iterator[ast.AST]:
    """Return the statements of a block at any depth. Unlike `ast.walk`, this skips the far more numerous expressions."""
    for node in block:
        yield node
        for field in ("body", "orelse", "finalbody", "handlers", "cases"):
            yield from statements_in(getattr(node, field, ()))
