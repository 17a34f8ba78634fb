"""A placeholder that makes `hraft serve` appear in the list of commands.

It does not run the node. `hraft.__main__` does that, before the rest of the command-line tool is imported.
"""

import click


class _WithoutOptions(click.Command):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse only --help. All other arguments are meant for the node, and are ignored here."""
        return super().parse_args(ctx, [each for each in args if each in ctx.help_option_names])


@click.command(cls=_WithoutOptions, options_metavar="[NODE OPTIONS] DIR")
def serve() -> None:
    """Run a node.

    This is another name for `twist hraft`. `hraft serve --help` and twist-hraft(1) list the options.
    """
    # This is reached if options were given before `serve`. They are rejected, because an option such as --cert would be parsed as
    # a client option, and the node would run without it.
    raise click.UsageError("write the options of a node after `serve`, and none before it")
