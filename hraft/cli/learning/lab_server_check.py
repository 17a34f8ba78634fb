"""The output of `hraft lab check --server`."""

import os
import signal
import sys

import click

from hraft.cli.learning.terminal import say
from hraft.errors import printable
from hraft.lab.server_check.scenarios import SCENARIOS, play


def check_server(server_path: str, raft_path: str) -> bool:
    """Print the outcome of each scenario, and return whether the server has passed all of them."""
    if not os.path.isfile(server_path):
        raise click.UsageError(f"there is no file {server_path!r}; `hraft lab new --server FILE` writes a server")
    # By default, SIGTERM would end this process without stopping the nodes.
    old_handler = signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    try:
        passed_count = _play_all(os.path.abspath(server_path), os.path.abspath(raft_path))
    except BrokenPipeError:
        raise
    except OSError as error:
        raise click.ClickException(f"cannot run the nodes: {error}") from error
    finally:
        signal.signal(signal.SIGTERM, old_handler)
    say(f"Your server has passed {passed_count} of {len(SCENARIOS)} scenarios.")
    return passed_count == len(SCENARIOS)


def _play_all(server_path: str, raft_path: str) -> int:
    passed_count, report = 0, None
    for scenario in SCENARIOS:
        click.echo(f"{scenario.title} ... ", nl=False)
        if report is not None and report.is_basic:
            say("not run.")
        elif (report := play(scenario, server_path, raft_path)) is None:
            say("passed.")
            passed_count += 1
        else:
            say("failed.")
            for lines in ([f"    {line}" for line in report.transcript], report.problem.split("\n")):
                if lines:
                    say("\n".join(["", *map(printable, lines)]))
            say("")
    return passed_count
