"""The manual pages and the lists in docs/, made from the code.

python docs/man/generate.py            write docs/man/*.1, and the ends of the generated pages in docs/reference
python docs/man/generate.py --check    only say whether they are what would be written (exit status 1 if not)
"""

import inspect
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import lists
import python_api
import rare_cases

from hraft import __version__
from hraft.cli.main import CommandLine
from hraft.cli.main import main as hraft_command
from hraft.server.options import Options

FOLDER = Path(__file__).resolve().parent
DESCRIPTION = (
    "Reads and changes the data of an hraft cluster, and manages its nodes. The options can also follow the command. "
    "A DURATION is a number of seconds, or a time such as 90s, 5m, 1h30m or PT5M."
)
SEE_ALSO = (
    "The documentation has docs/operate/running.md for operators, and docs/reference/options.md with all environment variables."
)
#: The text of a page before this line is written by hand.
MARK = "<!-- docs/man/generate.py writes the rest of this page. -->\n"


def pages() -> dict[str, str]:
    """Each page's file name and text."""
    texts = {"hraft.1": _page(_of_hraft()), "twist-hraft.1": _page(_of_twist())}
    for name, lines in (
        ("../reference/options.md", lists.options()),
        ("../reference/metrics.md", lists.metrics()),
        ("../reference/commands.md", _commands_in_markdown()),
        ("../reference/api.md", python_api.of_clients()),
        ("../reference/api-embedding.md", python_api.of_embedding_and_testing()),
        ("../reference/rare-cases.md", rare_cases.lines()),
    ):
        texts[name] = (FOLDER / name).read_text("utf-8").partition(MARK)[0] + MARK + _page(lines)
    return texts


def main(words: list[str]) -> int:
    """Write the pages, or look whether somebody has to."""
    if words == ["--check"]:
        stale = [name for name, text in pages().items() if not _has(FOLDER / name, text)]
        print("\n".join(f"{name} is not up to date: run python docs/man/generate.py" for name in stale) or "up to date")
        return 1 if stale else 0
    FOLDER.mkdir(parents=True, exist_ok=True)
    for name, text in pages().items():
        (FOLDER / name).write_text(text, "utf-8")
    return 0


def _has(path: Path, text: str) -> bool:
    return path.exists() and path.read_text("utf-8") == text


def _page(lines: Iterator[str]) -> str:
    return "".join(f"{line}\n" for line in lines)


def _roff(text: str) -> str:
    """Text as troff takes it: backslashes and hyphens as they are, and no line that it would obey."""
    escaped = text.replace("\\", "\\e").replace("-", "\\-")
    return "\n".join(f"\\&{line}" if line.startswith((".", "'")) else line for line in escaped.splitlines())


def _head(name: str, summary: str, synopsis: str) -> Iterator[str]:
    yield '.\\" Made by docs/man/generate.py: change the options instead.'
    yield f'.TH {name.upper()} 1 "" "hraft {__version__}" "hraft"'
    yield from (".SH NAME", f"{_roff(name)} \\- {_roff(summary)}", ".SH SYNOPSIS", _roff(synopsis))


def _item(term: str, text: str) -> Iterator[str]:
    yield from (".TP", f".B {_roff(term)}", _roff(text))


# --- hraft -----------------------------------------------------------------------------------------


def _of_hraft() -> Iterator[str]:
    yield from _head("hraft", "command line client of a replicated key-value store", "hraft [OPTIONS] COMMAND [ARGS]...")
    yield from (".SH DESCRIPTION", _roff(DESCRIPTION))
    yield ".SH OPTIONS"
    yield from _options(hraft_command)
    yield from _item("--version", "Print the version.")
    yield from _item("-h, --help", "Print the help text of the command, or of a subcommand.")
    yield ".SH COMMANDS"
    for path, command in _commands(hraft_command, "hraft"):
        yield from (".SS", _roff(_usage(path, command)))
        yield from _prose(command.help or "")
        yield from _options(command)
    yield from (".SH EXIT STATUS", *_verbatim(hraft_command.epilog or ""))
    yield from (".SH ENVIRONMENT", *_item("HRAFT_ENDPOINTS", "The default of --endpoints."))
    yield from (".SH SEE ALSO", ".BR twist-hraft (1)", ".PP", _roff(SEE_ALSO))


def _commands_in_markdown() -> Iterator[str]:
    for path, command in (("hraft", hraft_command), *_commands(hraft_command, "hraft")):
        yield f"\n## {path}"
        usage = _usage(path, command)
        if usage != path:
            yield f"\n`{usage}`"
        for text in filter(None, (command.help, command.epilog)):
            for paragraph in inspect.cleandoc(text).split("\n\n"):
                lines = paragraph.removeprefix("\b\n")
                yield f"\n{lines}" if lines == paragraph else f"\n```text\n{lines}\n```"
        if options := [f"- `{term}`: {' '.join(text.split())}" for term, text in _described_options(command)]:
            yield from ("", *options)


def _commands(group: click.Group, path: str) -> Iterator[tuple[str, click.Command]]:
    """Every subcommand with its path in the order of its name, those of groups after their group."""
    for name in group.list_commands(click.Context(group)):
        command = group.load(name) if isinstance(group, CommandLine) else group.commands[name]
        yield f"{path} {name}", command
        if isinstance(command, click.Group):
            yield from _commands(command, f"{path} {name}")


def _usage(path: str, command: click.Command) -> str:
    return " ".join([path, *(_argument(each) for each in command.params if isinstance(each, click.Argument))])


def _argument(argument: click.Argument) -> str:
    if argument.metavar:
        return argument.metavar
    name = "|".join(argument.type.choices) if isinstance(argument.type, click.Choice) else (argument.name or "").upper()
    name += "..." if argument.nargs != 1 else ""
    return name if argument.required else f"[{name}]"


def _options(command: click.Command) -> Iterator[str]:
    for term, text in _described_options(command):
        yield from _item(term, text)


def _described_options(command: click.Command) -> Iterator[tuple[str, str]]:
    """Not in click's own words, which differ from one release of it to the next."""
    for option in command.params:
        if isinstance(option, click.Option) and not option.hidden and "--version" not in option.opts:
            names = ", ".join([*option.opts, *option.secondary_opts])
            yield names + _value(option), (option.help or "") + _default(option)


def _value(option: click.Option) -> str:
    if option.is_flag or option.count:
        return ""
    if isinstance(option.type, click.Choice):
        return " " + "|".join(option.type.choices)
    return " " + (option.metavar or option.type.name.removesuffix(" range").upper())


def _default(option: click.Option) -> str:
    is_shown = option.show_default and not option.is_flag and isinstance(option.default, str | int | float)
    return f"  [default: {option.default}]" if is_shown else ""


def _prose(text: str) -> Iterator[str]:
    for paragraph in text.strip().split("\n\n"):
        if "\b" in paragraph:
            yield from _verbatim(paragraph)
        else:
            yield from (".PP", _roff(" ".join(paragraph.split())))


def _verbatim(text: str) -> Iterator[str]:
    yield from (".PP", ".nf", _roff(inspect.cleandoc(text.replace("\b", ""))), ".fi")


# --- twist hraft -----------------------------------------------------------------------------------


def _of_twist() -> Iterator[str]:
    options: Any = Options()  # type: ignore[no-untyped-call]
    synopsis = f"twist [TWIST OPTIONS] hraft {options.synopsis}"
    yield from _head("twist-hraft", "run one node of a replicated key-value store", synopsis)
    yield from (".SH DESCRIPTION", _roff(options.longdesc))
    yield from (".PP", _roff("Options of twist itself, such as --log-level and --reactor, come before the word hraft."))
    yield ".SH OPTIONS"
    parameters: list[Any] = options.optParameters
    for name, _, default, text, *_rest in parameters:
        said = "" if default is None else f" [default: {default}]"
        yield from _item(f"--{name} VALUE", text + said)
    flags: list[Any] = options.optFlags
    for name, _, text in flags:
        yield from _item(f"--{name}", text)
    yield from _item("--version", "Say which release this is.")
    yield ".SH EXIT STATUS"
    yield from _item("64", "The command line is wrong; one line on stderr says how.")
    yield from _item("1", "The node could not start, or had to stop at once; one line on stderr says why.")
    yield from _item("78", "The node refuses to start until an option, a file or a member is corrected.")
    yield from _item("143", "It was stopped by SIGTERM, and ended well.")
    yield ".SH ENVIRONMENT"
    yield from _item("NOTIFY_SOCKET, WATCHDOG_USEC", "Of systemd, see sd_notify(3): it is told when the node has started.")
    yield from _item("LISTEN_FDS, LISTEN_PID, LISTEN_FDNAMES", "Of systemd, for --haddr systemd:domain=INET6:name=http.")
    yield from (".SH SEE ALSO", ".BR hraft (1)", ".PP", _roff(SEE_ALSO))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
