"""Replace a real node with another version."""

from __future__ import annotations

from pathlib import Path

from tests.support.processes import Node


def replace(node: Node, release: Path | None) -> None:
    """Stop a node, and start another version with its directory."""
    node.terminate()
    node.release = release
    node.start().wait_until_started()
