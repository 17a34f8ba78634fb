"""Reads YAML, and produces the same keys as for the equivalent JSON document.

PyYAML is used only to parse the text into events, so no tag can create a Python object.

YAML parsers disagree about unquoted scalars such as `no`, `010` and `22:22`, so these keep their text. A scalar counts as a
number or a boolean only if JSON would write it in the same way. Capitalized booleans, such as `True` and `FALSE`, also count.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, NoReturn

import msgspec
import yaml

from hraft.cli.store.key_files.entries import REPORTED_PROBLEMS_COUNT, BooleanWord, Entry, Warn, quoted
from hraft.cli.store.key_files.nested import Timestamp, Typed, flattened

#: The most nodes and characters that the expansion of all YAML aliases together may add to a document.
ALIASED_NODES_COUNT, ALIASED_CHARACTERS_COUNT = 100_000, 16_000_000
DEPTH: Final = 100
_TAG: Final = "tag:yaml.org,2002:"
#: The YAML tags that are allowed for each kind of node. They stand for data that JSON can also represent.
_TAGS: Final = {
    yaml.ScalarEvent: ("str", "int", "float", "bool", "null", "timestamp", "merge"),
    yaml.SequenceStartEvent: ("seq",),
    yaml.MappingStartEvent: ("map",),
}
_FOREIGN_TAG: Final = (
    "the tag is not supported; replace a reference, such as !secret or !include, with the value that it stands for; "
    "only a value that really begins with ! needs quotes"
)
_LINE_END: Final = re.compile("\r\n|[\r\n\x85\u2028\u2029]")
_LOST_VALUE: Final = re.compile(r"[ \t]+#\S")
_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?")
#: Matches the decimal and octal numbers of YAML 1.2. PyYAML follows YAML 1.1, which reads some of them as strings, such as 1e3
#: and 0o17.
_NUMBER_OF_YAML_1_2: Final = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?|0o[0-7]+")


class _Table(dict[str, Any]):
    """A YAML mapping that records the line number of each key in `lines`."""

    def __init__(self) -> None:
        self.lines: dict[str, int] = {}


def yaml_document(text: str, warn: Warn, marks_words: bool = False) -> _Table:
    """Parse the mapping of a YAML file. With `marks_words`, `no` becomes a `BooleanWord` without a warning. Raises ValueError."""
    composer = _composed(text)
    if composer.root is None:
        raise ValueError("it is empty; check the command that has written it")
    if not isinstance(composer.root, yaml.MappingNode):
        _refuse(composer.root.start_mark, "write a mapping with the keys and their values, such as `colour: blue`")
    document = _mapping_of(composer.root, composer.doubts, marks_words)
    doubts = list(composer.doubts)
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


def _composed(text: str) -> _Composer:
    """Parse YAML with libyaml if it is available, and fall back to PyYAML's pure-Python parser. Raises ValueError.

    Both are tried because each parser rejects some valid YAML that the other accepts.
    """
    if (found := yaml.reader.Reader.NON_PRINTABLE.search(text)) is not None:
        line = text.count("\n", 0, found.start()) + 1
        raise ValueError(f"line {line}: YAML does not allow the character {found[0]!r}")
    errors: list[Any] = []
    for loader_class in (yaml.CSafeLoader, _PythonLoader) if yaml.__with_libyaml__ else (_PythonLoader,):
        try:
            return _Composer(text, loader_class)
        except yaml.MarkedYAMLError as error:
            errors.insert(0, error)
    # Report the error of the parser that got further, because that is the real mistake. If both stopped at the same position,
    # prefer the pure-Python parser, whose message is more detailed.
    last = max(errors, key=lambda error: (error.problem_mark.line, error.problem_mark.column))
    begun = f", {last.context} in line {last.context_mark.line + 1}" if last.context_mark else ""
    problem = re.sub(r"'!.*", "", str(last.problem))  # Cut off what looks like a YAML tag, because it may be a password.
    advice = "; write spaces instead of tabs" if "'\\t'" in str(last.problem) else ""
    if (found := re.search(":\xa0", text)) is not None:
        advice += f"; line {text.count(chr(10), 0, found.start()) + 1} has a no-break space after a colon"
    _refuse(last.problem_mark, f"it is not YAML: {problem}{begun}{advice}")


class _PythonLoader(yaml.SafeLoader):
    """PyYAML's pure-Python parser, which raises RecursionError as soon as too many brackets are open.

    The scanner reads up to 1,024 characters ahead of `_Composer`, and its time grows with the square of the number of open
    brackets.
    """

    def fetch_flow_collection_start(self, token_class: Any) -> None:
        if self.flow_level >= DEPTH:
            raise RecursionError
        super().fetch_flow_collection_start(token_class)


class _Composer:
    """Builds the node tree of a YAML file with at most one non-empty document. Raises ValueError, or a PyYAML error.

    Unsupported tags, and aliases that would make the document too large, are rejected before anything is expanded. libyaml's own
    composer is not used, because it has no limits, and can overflow the stack of the process.
    """

    def __init__(self, text: str, loader_class: Any) -> None:
        self.root: yaml.Node | None = None
        self.doubts: dict[str, None] = {}
        self._loader = loader_class(text)
        self._lines = _LINE_END.split(text)
        #: Two pairs of (nodes, characters). `_size` is the size of the document so far, with aliases expanded. `_aliased` is the
        #: part of that size that aliases have added.
        self._size = self._aliased = (0, 0)
        #: Maps each anchor to (node, number of nodes, number of characters), or to None while its node is still being parsed.
        self._anchors: dict[str, tuple[yaml.Node, int, int] | None] = {}
        while not isinstance(event := self._next_event(), yaml.StreamEndEvent):
            if isinstance(event, yaml.DocumentStartEvent):
                self._anchors.clear()
                node = self._node(self._next_event(), 0)
                if node.value == "":  # Skip empty documents, such as the one after a trailing `---`.
                    continue
                if self.root is not None:
                    _refuse(event.start_mark, "a second document begins; import each from a file of its own")
                self.root = node
        for number, line in enumerate(self._lines, 1):
            # libyaml reads a byte order mark here as indentation, and PyYAML reads it as part of the name.
            if line.startswith("\ufeff"):
                self.doubts[f"line {number}: programs disagree about a byte order mark within a file; remove it"] = None
        if re.search(r"[&?]\S", text):
            self._check_indicators(yaml.scan(text, loader_class))

    def _next_event(self) -> Any:
        try:
            return self._loader.get_event()
        except RecursionError:
            _refuse(self._loader.get_mark(), "it is nested too deeply")
        except (ValueError, OverflowError):  # Only PyYAML's pure-Python scanner raises these, for an invalid escape.
            _refuse(
                self._loader.get_mark(), "it is not YAML: invalid escape sequence; put a value with a backslash in single quotes"
            )

    def _line_at(self, mark: Any) -> str:
        return self._lines[mark.line] if mark.line < len(self._lines) else ""

    def _check_indicators(self, tokens: Iterator[Any]) -> None:
        """Add a warning for each anchor or `?` that runs directly into other text, as in `&an:chor` and `{?name: 1}`.

        YAML parsers disagree about where such a token ends.
        """
        for token in tokens:
            start, end = token.start_mark, token.end_mark
            is_question_mark = isinstance(token, yaml.KeyToken) and end.column > start.column
            if not is_question_mark and not isinstance(token, yaml.AnchorToken):
                continue
            if self._line_at(end)[end.column : end.column + 1] not in " \t,]}":
                sign = "?" if is_question_mark else "&"
                words = f"programs disagree about what follows {sign} here; add a space, or put the text in quotes"
                self.doubts[f"line {start.line + 1}: {words}"] = None

    def _node(self, event: Any, depth: int) -> yaml.Node:
        """Build the node that begins with `event`, check its tag and depth, and add its size to `_size`.

        Error messages do not quote the node's tag or value, because either may be a password.
        """
        if isinstance(event, yaml.AliasEvent):
            return self._aliased_node(event)
        if event.tag not in (None, "!", *(_TAG + name for name in _TAGS[type(event)])):
            _refuse(event.start_mark, _FOREIGN_TAG)
        if depth >= DEPTH:
            _refuse(event.start_mark, "it is nested too deeply")
        before = self._size
        if event.anchor is not None:
            self._anchors[event.anchor] = None
        node = self._scalar(event) if isinstance(event, yaml.ScalarEvent) else self._collection(event, depth)
        self._size = self._size[0] + 1, self._size[1] + len(getattr(event, "value", ""))
        # If a nested node has redefined this anchor, keep that definition, because it comes later in the file.
        if event.anchor is not None and self._anchors[event.anchor] is None:
            self._anchors[event.anchor] = node, self._size[0] - before[0], self._size[1] - before[1]
        return node

    def _collection(self, start: Any, depth: int) -> yaml.Node:
        items = []
        while not isinstance(event := self._next_event(), yaml.CollectionEndEvent):
            items.append(self._node(event, depth + 1))
        mark = start.start_mark
        if isinstance(start, yaml.SequenceStartEvent):
            return yaml.SequenceNode(_TAG + "seq", items, mark)
        return yaml.MappingNode(_TAG + "map", list(zip(items[::2], items[1::2], strict=True)), mark)

    def _scalar(self, event: Any) -> yaml.Node:
        tag, end = event.tag, event.end_mark
        if tag == _TAG + "null" and event.value.lower() not in ("", "~", "null"):
            _refuse(event.start_mark, "a value with the tag !!null would be lost")
        if tag == "!":
            tag = _TAG + "str"
        elif tag is None and not event.style and _NUMBER_OF_YAML_1_2.fullmatch(event.value):
            tag = _TAG + "float"
        elif tag is None:
            tag = self._loader.resolve(yaml.ScalarNode, event.value, event.implicit)
        if tag == _TAG + "null" and not event.value and (event.anchor or _LOST_VALUE.match(self._line_at(end), end.column)):
            words = f"the value is null; put one that begins with {'&' if event.anchor else '#'} in quotes"
            self.doubts[f"line {event.start_mark.line + 1}: {words}"] = None
        return yaml.ScalarNode(tag, event.value, event.start_mark, end, event.style)

    def _aliased_node(self, event: Any) -> yaml.Node:
        if event.anchor not in self._anchors:
            _refuse(event.start_mark, "undefined alias; put a value that begins with * in quotes")
        if (anchored := self._anchors[event.anchor]) is None:
            _refuse(event.start_mark, f"the alias {quoted(event.anchor)} is inside of its own anchor")
        node, nodes_count, characters_count = anchored
        self._size = self._size[0] + nodes_count, self._size[1] + characters_count
        self._aliased = self._aliased[0] + nodes_count, self._aliased[1] + characters_count
        if self._aliased[0] > ALIASED_NODES_COUNT or self._aliased[1] > ALIASED_CHARACTERS_COUNT:
            limit = f"{ALIASED_NODES_COUNT:,} names and values, or {ALIASED_CHARACTERS_COUNT:,} characters"
            _refuse(event.start_mark, f"the aliases add more than {limit}")
        return node


def _value_of(node: yaml.Node, doubts: dict[str, None], marks_words: bool) -> Any:
    """Convert a YAML node to the value that it would have in JSON. Warnings are added to `doubts` as keys."""
    if isinstance(node, yaml.MappingNode):
        return _mapping_of(node, doubts, marks_words)
    if isinstance(node, yaml.SequenceNode):
        return [_value_of(item, doubts, marks_words) for item in node.value]
    kind, text = node.tag.removeprefix(_TAG), _text_of(node)
    if kind == "null":
        return None
    if kind == "bool" and text.lower() in ("true", "false"):
        return text.lower() == "true"
    if kind in ("int", "float") and _NUMBER.fullmatch(text):
        return msgspec.Raw(text)
    if kind == "bool" and marks_words:
        word = BooleanWord(text)
        word.line = node.start_mark.line + 1
        return word
    if kind in ("bool", "int", "float"):
        meaning = "a boolean; write true or false" if kind == "bool" else "a number; write it as in JSON"
        words = f"the value stays text as it is written, but other programs read {meaning}, or put it in quotes"
        doubts[f"line {node.start_mark.line + 1}: {words}"] = None
    if kind == "timestamp" and isinstance(node, yaml.ScalarNode):
        with suppress(ValueError, AttributeError):  # An invalid date stays a plain string.
            timestamp = Timestamp(text)
            timestamp.value = yaml.constructor.SafeConstructor().construct_yaml_timestamp(node)
            return timestamp
    return text


def _text_of(node: yaml.Node) -> str:
    """Return the text of a scalar, with surrogate pairs joined into single characters.

    JSON writes an emoji as two escapes (a surrogate pair), and PyYAML does not join them.
    """
    try:
        return str(node.value.encode("utf-16", "surrogatepass").decode("utf-16"))
    except UnicodeError:
        _refuse(node.start_mark, "half of a surrogate pair is not text")


def _mapping_of(node: yaml.MappingNode, doubts: dict[str, None], marks_words: bool) -> _Table:
    own: dict[str, Any] = {}
    table = _Table()
    lines: dict[str | None, int] = {}
    for key, value in node.value:
        if not isinstance(key, yaml.ScalarNode):
            _refuse(key.start_mark, "a name cannot be a list or a mapping; put a value such as {{ name }} in quotes")
        name = None if key.tag == _TAG + "merge" else _text_of(key)
        if not key.style and key.value[:1].isspace():
            _refuse(key.start_mark, f"it is indented with {key.value[0]!r}; write plain spaces")
        if name in lines:
            _refuse(key.start_mark, f"{quoted(key.value)} occurs twice in one mapping, first in line {lines[name]}")
        lines[name] = key.start_mark.line + 1
        if name is not None:
            own[name] = _value_of(value, doubts, marks_words)
            continue
        for source in reversed(value.value if isinstance(value, yaml.SequenceNode) else [value]):
            if not isinstance(source, yaml.MappingNode):
                _refuse(key.start_mark, "<< needs a mapping, or a list of mappings")
            merged = _mapping_of(source, doubts, marks_words)
            table.update(merged)
            table.lines.update(merged.lines)
    table.update(own)
    table.lines.update({name: lines[name] for name in own})
    return table
