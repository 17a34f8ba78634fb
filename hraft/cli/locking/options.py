"""The options that `hraft lock`, `once` and `elect` share, and the parsing of their COMMAND."""

import click

from hraft import limits
from hraft.cli.duration_options import Seconds, WholeSeconds

ttl_option = click.option(
    "--ttl",
    type=WholeSeconds(min=1),
    default=limits.CLIENT_LEASE_TTL_SECONDS,
    show_default=True,
    help="Seconds after which the lock expires if hraft crashes or cannot renew it.",
)
wait_option = click.option(
    "--wait", "wait_seconds", type=Seconds(min=0), help="Seconds to wait for the lock; 0 means a single attempt."
)
max_time_option = click.option(
    "--max-time",
    "max_time_seconds",
    type=Seconds(min=0, min_open=True),
    help="Stop COMMAND when it has run for this long, such as 90s or 1h, and exit with code 124.",
)


class LockingCommand(click.Command):
    """A click command whose last arguments are another command line, with or without a separating `--`.

    For example, `hraft lock --ttl 5 NAME sh -e SCRIPT` is parsed as `hraft lock --ttl 5 NAME -- sh -e SCRIPT`.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Insert `--` before COMMAND if it is missing, because the options after it belong to COMMAND."""
        with_value = {name for each in self.params if isinstance(each, click.Option) and not each.is_flag for name in each.opts}
        has_name, position = False, 0
        while position < len(args) and args[position] != "--":
            if args[position] in with_value:
                position += 1
            elif not args[position].startswith("-"):
                if has_name:
                    return super().parse_args(ctx, [*args[:position], "--", *args[position:]])
                has_name = True
            position += 1
        return super().parse_args(ctx, args)
