"""Reads YAML, and produces the same keys as for the equivalent JSON document.

PyYAML only composes the text into nodes, so no tag can create a Python object.

YAML parsers disagree about unquoted scalars such as `no`, `010` and `22:22`, so these keep their text. A scalar counts as a
number or a boolean only if JSON would write it in the same way. Capitalized booleans, such as `True` and `FALSE`, also count.

The import refuses duplicate names or anchors, multiple documents, unsupported tags such as `!include`, and a character that's
written as two `\\u` escapes. It also refuses aliases that would expand to more than 100,000 extra names and values, or 16 million
characters.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, NoReturn

import msgspec
import yaml

from hraft.cli.importing.key_files.entries import REPORTED_PROBLEMS_COUNT, BooleanWord, Entry
from hraft.cli.importing.key_files.nested import Timestamp, Typed, flattened
from hraft.cli.printing import Warn, quoted

#: The most nodes and characters that the expansion of all YAML aliases together may add to a document.
ALIASED_NODES_COUNT: Final = 100_000
ALIASED_CHARACTERS_COUNT: Final = 16_000_000
DEPTH: Final = 100
_TAG: Final = "tag:yaml.org,2002:"
#: The tags for data that JSON can also represent.
_KINDS: Final = ("str", "int", "float", "bool", "null", "timestamp", "merge", "value", "seq", "map")
_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?")
#: Matches the decimal and octal numbers of YAML 1.2. PyYAML follows YAML 1.1, which lacks some of them, such as 1e-3 and 0o17.
_NUMBER_OF_YAML_1_2: Final = re.compile(r"([-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?|0o[0-7]+)$")
#: Matches an anchor that runs into other text, as in the password `&pa:ss`. PyYAML would drop its start.
_CUT_VALUE: Final = re.compile(r"&[\w-]+[?:%@`]")
#: Matches the rest of a line whose value has become an anchor or a comment, as in `colour: #fff`.
_LOST_VALUE: Final = re.compile(r"&|[ \t]+#(?=\S)")


class _Loader(getattr(yaml, "CSafeLoader", yaml.SafeLoader)):  # type: ignore[misc]
    """A subclass, so that the resolver below does not change how the application's own code reads YAML.

    `CSafeLoader` is missing if PyYAML was built without libyaml.
    """


_Loader.add_implicit_resolver(_TAG + "float", _NUMBER_OF_YAML_1_2, None)


class _Table(dict[str, Any]):
    """A YAML mapping that records the line number of each key in `lines`."""

    def __init__(self) -> None:
        self.lines: dict[str, int] = {}


def yaml_document(text: str, warn: Warn, marks_words: bool = False) -> _Table:
    """Parse the mapping of a YAML file. With `marks_words`, `no` becomes a `BooleanWord` without a warning. Raises ValueError."""
    roots = _documents(text)
    if not roots:
        raise ValueError("it is empty; check the command that has written it")
    if len(roots) > 1:
        _refuse(roots[1].start_mark, "a second document begins; import each from a file of its own")
    if not isinstance(roots[0], yaml.MappingNode):
        _refuse(roots[0].start_mark, "write a mapping with the keys and their values, such as `colour: blue`")
    converter = _Converter(text, marks_words)
    document: _Table = converter.value(roots[0])
    doubts = list(converter.doubts)
    for doubt in doubts[:REPORTED_PROBLEMS_COUNT]:
        warn(doubt)
    if len(doubts) > REPORTED_PROBLEMS_COUNT:
        warn(f"{len(doubts) - REPORTED_PROBLEMS_COUNT} more values need quotes")
    return document


def read_yaml(text: str, warn: Warn) -> Iterator[Entry]:
    """Read the mapping of a YAML file. Raises ValueError."""
    document = yaml_document(text, warn)
    for name, item in document.items():
        for key, value, _ in flattened((name,), item, warn):
            assert isinstance(value, Typed)
            table = document
            for outer in value.path[:-1]:
                table = table[outer]
            value.place = f"line {table.lines[value.path[-1]]}"
            yield key, value, value.place


def _refuse(mark: Any, reason: str) -> NoReturn:
    raise ValueError(f"line {mark.line + 1}: {reason}")


def _line_at(mark: Any, lines: list[str]) -> str:
    index: int = mark.line
    if index >= len(lines):  # An error or an empty value can be at the very end of the text.
        return ""
    return lines[index]


def _documents(text: str) -> list[yaml.Node]:
    """Return the root node of each document that is not empty. A trailing `---` begins an empty one. Raises ValueError."""
    for number, line in enumerate(text.splitlines(), 1):
        # This happens when files are concatenated. libyaml would take the mark for indentation.
        if line.startswith("\ufeff"):
            raise ValueError(f"line {number}: it begins with a byte order mark; remove that invisible character")
    try:
        _check_depth(text)
        return [node for node in yaml.compose_all(text, _Loader) if node.value != ""]
    except yaml.MarkedYAMLError as error:
        _refuse(error.problem_mark, _explanation(error, text))
    except yaml.reader.ReaderError as error:
        character = chr(error.character)
        raise ValueError(f"line {_line_of(character, text)}: YAML does not allow the character {character!r}") from error


def _check_depth(text: str) -> None:
    """Refuse deep nesting, which would overflow the stack of libyaml's composer and crash the process."""
    depth = 0
    for event in yaml.parse(text, _Loader):
        if isinstance(event, yaml.CollectionStartEvent):
            depth += 1
        elif isinstance(event, yaml.CollectionEndEvent):
            depth -= 1
        if depth > DEPTH:
            _refuse(event.start_mark, "it is nested too deeply")


def _explanation(error: Any, text: str) -> str:
    """Describe a `MarkedYAMLError`. The names of aliases and tags are left out, because they may be unquoted passwords."""
    if "undefined alias" in error.problem:
        return "undefined alias; put a value that begins with * in quotes"
    if "duplicate anchor" in str(error.context):
        return f"the anchor is already defined in line {error.context_mark.line + 1}; rename one of them"
    problem = re.sub(r"'!.*", "", error.problem)
    explanation = f"it is not YAML: {problem}"
    if error.context_mark is not None:
        explanation += f", {error.context} in line {error.context_mark.line + 1}"
    rest_of_line = _line_at(error.problem_mark, text.splitlines())[error.problem_mark.column :]
    if rest_of_line.startswith("\t"):
        explanation += "; write spaces instead of tabs"
    elif rest_of_line.startswith("```"):
        explanation += "; remove the lines with ```, which are Markdown"
    elif "cannot start any token" in problem:
        explanation += f"; put a value that begins with {rest_of_line[:1]} in quotes"
    if "Unicode character escape" in problem:
        explanation += "; write the character itself"
    if ":\xa0" in text:
        line = _line_of(":\xa0", text)
        explanation += f"; line {line} has a no-break space after a colon"
    return explanation


def _line_of(part: str, text: str) -> int:
    """Return the number of the first line that contains `part`."""
    return text.partition(part)[0].count("\n") + 1


class _Converter:
    """Converts YAML nodes to the values that they would have in JSON. Messages quote no tag or value, which may be a password."""

    def __init__(self, text: str, marks_words: bool) -> None:
        #: The warnings. They are the keys of a dict, because an alias can lead to the same node again.
        self.doubts: dict[str, None] = {}
        self._lines = text.splitlines()
        self._marks_words = marks_words
        self._seen: set[yaml.Node] = set()
        self._aliased_nodes_count = 0
        self._aliased_characters_count = 0

    def value(self, node: yaml.Node) -> Any:
        self._check(node)
        if isinstance(node, yaml.MappingNode):
            return self._mapping(node)
        if isinstance(node, yaml.ScalarNode):
            return self._scalar(node)
        return [self.value(item) for item in node.value]

    def _check(self, node: yaml.Node) -> None:
        """Refuse a name or a value that has a foreign tag, that an anchor has cut, or that aliases repeat too often."""
        if node.tag.removeprefix(_TAG) not in _KINDS:
            _refuse(
                node.start_mark,
                "the tag is not supported; replace a reference, such as !secret or !include, with the value that it stands for; "
                "only a value that really begins with ! needs quotes",
            )
        if _CUT_VALUE.match(_line_at(node.start_mark, self._lines), node.start_mark.column):
            _refuse(node.start_mark, "put a value that begins with & in quotes, or add a space after the anchor")
        if node in self._seen:
            self._count_alias(node)
        self._seen.add(node)

    def _count_alias(self, node: yaml.Node) -> None:
        self._aliased_nodes_count += 1
        if isinstance(node, yaml.ScalarNode):
            self._aliased_characters_count += len(node.value)
        if self._aliased_nodes_count > ALIASED_NODES_COUNT or self._aliased_characters_count > ALIASED_CHARACTERS_COUNT:
            limit = f"{ALIASED_NODES_COUNT:,} names and values, or {ALIASED_CHARACTERS_COUNT:,} characters"
            raise ValueError(f"the aliases add more than {limit}")

    def _doubt(self, node: yaml.Node, text: str) -> None:
        self.doubts[f"line {node.start_mark.line + 1}: {text}"] = None

    def _scalar(self, node: yaml.ScalarNode) -> Any:
        kind = node.tag.removeprefix(_TAG)
        text = node.value
        if kind == "null":
            if text.lower() not in ("", "~", "null"):
                _refuse(node.start_mark, "a value with the tag !!null would be lost")
            if not text and (found := _LOST_VALUE.match(_line_at(node.start_mark, self._lines), node.start_mark.column)):
                self._doubt(node, f"the value is null; put one that begins with {found[0].strip()} in quotes")
            return None
        if kind == "bool" and text.lower() in ("true", "false"):
            return text.lower() == "true"
        if kind in ("int", "float") and _NUMBER.fullmatch(text):
            return msgspec.Raw(text)
        if kind == "bool" and self._marks_words:
            word = BooleanWord(text)
            word.line = node.start_mark.line + 1
            return word
        if kind in ("bool", "int", "float"):
            meaning = "a boolean; write true or false" if kind == "bool" else "a number; write it as in JSON"
            self._doubt(node, f"the value stays text as it is written, but other programs read {meaning}, or put it in quotes")
        if kind == "timestamp":
            with suppress(ValueError, AttributeError):  # An invalid date stays a plain string.
                timestamp = Timestamp(text)
                timestamp.value = yaml.constructor.SafeConstructor().construct_yaml_timestamp(node)
                return timestamp
        return text

    def _mapping(self, node: yaml.MappingNode) -> _Table:
        own: dict[str, Any] = {}
        table = _Table()
        lines: dict[str | None, int] = {}
        for key, value in node.value:
            if not isinstance(key, yaml.ScalarNode):
                _refuse(key.start_mark, "a name cannot be a list or a mapping; put a value such as {{ name }} in quotes")
            self._check(key)
            name = None if key.tag == _TAG + "merge" else key.value
            if not key.style and key.value[:1].isspace():
                _refuse(key.start_mark, f"it is indented with {key.value[0]!r}; write plain spaces")
            if name in lines:
                _refuse(key.start_mark, f"{quoted(key.value)} occurs twice in one mapping, first in line {lines[name]}")
            lines[name] = key.start_mark.line + 1
            converted = self.value(value)
            if name is not None:
                own[name] = converted
                continue
            for merged in reversed(converted if isinstance(converted, list) else [converted]):
                if not isinstance(merged, _Table):
                    _refuse(key.start_mark, "<< needs a mapping, or a list of mappings")
                table.update(merged)
                table.lines.update(merged.lines)
        table.update(own)
        table.lines.update({name: lines[name] for name in own})
        return table
