"""Adds the subcommand `hraft` to `twist`. The package is only imported when the subcommand is used.

Twisted finds this file because its name differs from that of the package, and because no directory above it has an `__init__.py`.
"""

from typing import Any

from twisted.application.service import ServiceMaker


class _Maker(ServiceMaker):
    """Handles signals, and Ctrl-C without a traceback, while the package is imported. That takes most of a start."""

    @property
    def options(self) -> Any:
        try:
            from hraft.operating_system import handle_early_signals

            handle_early_signals()

            from hraft.extras import why_no_node_can_run

            if problem := why_no_node_can_run():
                raise SystemExit(problem)
            return super().options
        except KeyboardInterrupt:
            raise SystemExit(130) from None


hraft = _Maker("hraft", "hraft.server.tap", "A node of a replicated key-value store.", "hraft")
