"""The subcommands completion and version."""

import click
from click.shell_completion import get_completion_class

from hraft import __version__


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(context: click.Context, shell: str) -> None:
    """Print the completion script for SHELL.

    \b
    bash:  eval "$(hraft completion bash)"             in ~/.bashrc
    zsh:   eval "$(hraft completion zsh)"              in ~/.zshrc
    fish:  hraft completion fish | source              in config.fish
    """
    kind = get_completion_class(shell)
    assert kind is not None
    click.echo(kind(context.find_root().command, {}, "hraft", "_HRAFT_COMPLETE").source())


@click.command()
def version() -> None:
    """Print the version of hraft."""
    click.echo(f"hraft {__version__}")
