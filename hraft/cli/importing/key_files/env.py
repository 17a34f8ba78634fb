"""Reads and writes .env files.

The format has no standard: shells, python-dotenv, systemd and Compose treat quotes, backslashes and dollar signs differently.
"""

import io
import os
import re
from collections.abc import Iterator
from typing import Final

from hraft import limits
from hraft.cli.importing.key_files.entries import Entry, text_of
from hraft.cli.printing import Warn, quoted

_NAME: Final = "[A-Za-z_][A-Za-z0-9_]*"

# --- reading ----------------------------------------------------------------------------------------

#: Matches an assignment with a quoted value. The groups are the quote character, and the raw text inside the quotes.
_QUOTED: Final = re.compile(r"""\s*(?:export\s+)?(?:'[^']+'|[^=\s]+)\s*=\s*(['"])((?:\\.|(?!\1)[^\\])*)""", re.DOTALL)
#: For each quote character, the backslash escapes that python-dotenv interprets and shells do not.
_DISPUTED_ESCAPES: Final = {"'": set("\\'"), '"': set("'abfnrtv"), "": set()}
_SUBSTITUTION: Final = re.compile(
    rf"\$\{{(?P<name>{_NAME})(?::-(?P<default>[^${{}}]*))?\}}|\$(?P<bare>{_NAME})|(?P<unclear>\\\$|\$\{{)|\$[($0-9]|`"
)


def read_env(text: str, warn: Warn) -> Iterator[Entry]:
    """Read lines like NAME=value, as python-dotenv does. Raises ValueError.

    Outside single quotes, ${NAME} is the value of an earlier line. The environment is not used, and nothing is executed.
    """
    from dotenv.parser import parse_stream

    variables: dict[str, str] = {}
    for binding in parse_stream(io.StringIO(text, newline=None)):
        written = binding.original.string.lstrip()
        empty_lines_count = binding.original.string.removesuffix(written).count("\n")
        where = f"line {binding.original.line + empty_lines_count}"
        if binding.error or (binding.key is not None and binding.value is None):
            name, *rest = re.split("[=:]", written.splitlines()[0], maxsplit=1)  # The value may be a secret.
            raise ValueError(f"{where} is not like NAME=value: {quoted(name)}{'; check its = and its quotes' if rest else ''}")
        if binding.key is None or binding.value is None:
            continue
        found = _QUOTED.match(written)
        quote, within = ("", "") if found is None else found.groups()
        if escapes := sorted(_DISPUTED_ESCAPES[quote].intersection(re.findall(r"\\(.)", within))):
            shown = " and ".join(f"\\{each}" for each in escapes)
            warn(f"{where}: the value of {quoted(binding.key)} has {shown}, read as in python-dotenv; a shell keeps backslashes")
        value = variables[binding.key] = binding.value if quote == "'" else _expanded(binding.value, variables, where, warn)
        yield binding.key.encode(), value.encode(), where


def _expanded(value: str, variables: dict[str, str], where: str, warn: Warn) -> str:
    """Replace ${NAME} and ${NAME:-default}. Raises ValueError."""
    size = len(value)
    is_literal = False

    def replacement(found: re.Match[str]) -> str:
        nonlocal size, is_literal
        name, default, bare = found["name"], found["default"], found["bare"]
        if found["unclear"] or bare in variables:
            solution = f"write ${{{bare or 'NAME'}}} for a variable, or put the value in single quotes"
            raise ValueError(f"{where}: programs differ in how they read {found[0]}; {solution}")
        if name is None:
            is_literal = True
            return found[0]
        if name not in variables and default is None:
            raise ValueError(f"{where}: no earlier line sets {found[0]}; set it, or put the value in single quotes")
        if default and variables.get(name) == "":
            warn(f"{where}: {name} is empty, so its default is used, as in a shell; python-dotenv would use the empty text")
        if name not in variables and os.environ.get(name, default) != default:
            warn(f"{where}: no earlier line sets {name}, so its default is used; other programs would use the environment")
        text = variables.get(name) or default or ""
        size += len(text)
        if size > limits.REQUEST_BODY_BYTES:
            raise ValueError(f"{where}: with its variables, the value has more than {limits.REQUEST_BODY_BYTES} bytes")
        return text

    expanded = _SUBSTITUTION.sub(replacement, value)
    if is_literal:
        warn(f"{where}: $ and ` are read as text, but a shell would replace them; put the value in single quotes")
    return expanded


# --- writing ----------------------------------------------------------------------------------------

#: Special shell variables, which shells do not treat as plain strings. `write_env` rejects these names. For example, Bash
#: evaluates RANDOM='a[$(command)]' as arithmetic, which runs the command.
_OF_SHELLS: Final = re.compile(
    r"_|BASH(_\w+|OPTS|PID)?|DIRSTACK|EPOCH(REALTIME|SECONDS)|E?UID|FUNCNAME|GROUPS|HISTCMD|LINENO|MAIL(CHECK|PATH)|OPTIND"
    r"|PIPESTATUS|PPID|PROMPT_COMMAND|PS[0-4]|S?RANDOM|SECONDS|SHELLOPTS"
)
#: Matches the values that are safe to write without quotes. Quotes are avoided because `docker --env-file` keeps them as part of
#: the value. A value that begins with "=" needs quotes, because zsh expands it.
_PLAIN: Final = re.compile(r"(?!=|.*:=)[\w./:@%+,=?*^-]*")


def write_env(pairs: dict[str, bytes]) -> str:
    """Return lines like NAME=value that all readers understand in the same way. Raises ValueError."""
    lines = []
    for key, value in pairs.items():
        text = text_of(key, value)
        if not re.fullmatch(_NAME, key):
            raise ValueError(
                f"the key {quoted(key)} is not a valid variable name (only letters, digits and _); "
                "pass a longer --prefix, or use --format json"
            )
        if _OF_SHELLS.fullmatch(key):
            raise ValueError(f"the key {quoted(key)} is a variable of the shell itself; use --format json")
        lines.append(f"{key}={_written(key, text)}\n")
    return "".join(lines)


def _written(key: str, text: str) -> str:
    if _PLAIN.fullmatch(text):
        return text
    if "${" in text:
        reason = "${, which python-dotenv replaces within all quotes"
    elif text.endswith("\\"):
        reason = "a backslash at its end, which some versions of python-dotenv misread"
    elif "'" not in text and "\\\\" not in text:
        return f"'{text}'"
    elif "$" not in text and "`" not in text:
        return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'
    else:
        reason = "$ or ` as well as ' or \\\\, for which shells and python-dotenv have no common quoting"
    raise ValueError(f"the value of {quoted(key)} has {reason}; use --format json")
