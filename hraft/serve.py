"""`hraft serve`: an alias of `twist hraft`, for installations that have no `twist` on the PATH, as with pipx."""

import runpy
import sys
from collections.abc import Sequence

from hraft.extras import why_no_node_can_run
from hraft.operating_system import handle_early_signals

PROGRAM = "hraft serve"
#: The options of `twist` itself, which it expects before the name of the plugin.
_OF_TWIST = ("--log-level", "--log-file", "--reactor")


def twist_arguments(arguments: Sequence[str]) -> list[str]:
    """Convert the arguments of `hraft serve` to those of `twist`, moving twist's own options before the plugin name."""
    first: list[str] = []
    rest = list(arguments)
    position = 0
    while position < len(rest) and rest[position] != "--":
        name, equals, _ = rest[position].partition("=")
        end = position + (1 if equals else 2)
        if name in _OF_TWIST and end <= len(rest):
            first += rest[position:end]
            del rest[position:end]
        else:
            position += 1
    return [*first, "hraft", *rest]


def serve(arguments: Sequence[str]) -> None:
    """Run a node in this process. Ends with SystemExit."""
    handle_early_signals()
    if problem := why_no_node_can_run():
        sys.exit(problem)
    sys.argv[:] = [PROGRAM, *twist_arguments(arguments)]
    runpy.run_module("twisted", run_name="__main__")
