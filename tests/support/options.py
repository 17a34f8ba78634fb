"""Parse the options of a node."""

from hraft.server.options import parse_options
from hraft.server.settings import NodeSettings


def parse(*arguments: str) -> NodeSettings:
    """Return the settings of a command line."""
    return parse_options(arguments)
