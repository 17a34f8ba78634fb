"""Decides whether a student's file uses the lab's snapshots, which are optional."""

import ast
from collections.abc import Mapping
from types import ModuleType
from typing import Any

from hraft.lab.messages import InstallSnapshot


def uses_lab_snapshots(tree: ast.Module, module_globals: Mapping[str, Any]) -> bool:
    """Return whether a file names the lab's InstallSnapshot. `from hraft.lab import *` alone does not count."""
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and node.module == "hraft.lab":
            if any(alias.name == "InstallSnapshot" for alias in node.names):
                return True
        elif _value_of(node, module_globals) is InstallSnapshot:
            return True
    return False


def _value_of(node: ast.AST, module_globals: Mapping[str, Any]) -> object:
    """Return the value of a global name or of a module's attribute, such as `lab.Entry`. Return None for other syntax."""
    if isinstance(node, ast.Name):
        return module_globals.get(node.id)
    if isinstance(node, ast.Attribute) and isinstance(module := _value_of(node.value, module_globals), ModuleType):
        return vars(module).get(node.attr)
    return None
