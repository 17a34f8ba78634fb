"""The entry of `hraft serve` in the list of commands. `hraft.__main__` runs the node, before any of the command is loaded."""

from __future__ import annotations

import click


class _WithoutOptions(click.Command):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Leave all arguments but --help alone: they are those of a node."""
        return super().parse_args(ctx, [each for each in args if each in ctx.help_option_names])


@click.command(cls=_WithoutOptions, options_metavar="[NODE OPTIONS] DIR")
def serve() -> None:
    """Run a node.

    This is `twist hraft` under a second name. `hraft serve --help` lists the options, as does twist-hraft(1).
    """
    # Options such as --cert would otherwise be taken for those of a client, and the node would run without them.
    raise click.UsageError("write the options of a node after `serve`, and none before it")
