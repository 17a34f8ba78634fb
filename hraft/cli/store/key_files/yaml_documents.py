"""YAML, with the keys that the same document has as JSON.

PyYAML only parses the text into events, so no tag can create an object. Programs disagree about plain scalars such as `no`,
`010` and `22:22`. So each keeps its text, and is only a number or a truth value if JSON writes it like that, too.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, NoReturn

import msgspec
import yaml

from hraft.cli.store.key_files.entries import Entry, Warn, quoted
from hraft.cli.store.key_files.nested import Timestamp, Typed, flattened

#: What all aliases together may add to a document.
ALIASED_NODES_COUNT, ALIASED_CHARACTERS_COUNT = 100_000, 16_000_000
DEPTH: Final = 100
_WARNINGS_COUNT: Final = 20
_TAG: Final = "tag:yaml.org,2002:"
#: The tags that a file may have. They name what JSON has, too.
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
#: PyYAML follows YAML 1.1, in which some of these are text, such as 1e3 and 0o17.
_NUMBER_OF_YAML_1_2: Final = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?|0o[0-7]+")


class _Table(dict[str, Any]):
    """A mapping that knows the line of each name."""

    def __init__(self) -> None:
        self.lines: dict[str, int] = {}


def read_yaml(text: str, warn: Warn) -> Iterator[Entry]:
    """Read the mapping of a YAML file. Raises ValueError."""
    composer = _composed(text)
    if composer.root is None:
        raise ValueError("it is empty; check the command that has written it")
    if not isinstance(composer.root, yaml.MappingNode):
        _refuse(composer.root.start_mark, "write a mapping with the keys and their values, such as `colour: blue`")
    doubts = composer.doubts
    document = _mapping_of(composer.root, doubts)
    for doubt in list(doubts)[:_WARNINGS_COUNT]:
        warn(doubt)
    if len(doubts) > _WARNINGS_COUNT:
        warn(f"{len(doubts) - _WARNINGS_COUNT} more values need quotes")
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
    """Parse a text with libyaml, or else with PyYAML's own parser. Each refuses some valid YAML that the other reads."""
    if (found := yaml.reader.Reader.NON_PRINTABLE.search(text)) is not None:
        line = text.count("\n", 0, found.start()) + 1
        raise ValueError(f"line {line}: YAML does not allow the character {found[0]!r}")
    errors: list[Any] = []
    for loader_class in (yaml.CSafeLoader, yaml.SafeLoader) if yaml.__with_libyaml__ else (yaml.SafeLoader,):
        try:
            return _Composer(text, loader_class)
        except yaml.MarkedYAMLError as error:
            errors.insert(0, error)
    # The parser that has come further has found the real mistake. At the same place, PyYAML's own says more.
    last = max(errors, key=lambda error: (error.problem_mark.line, error.problem_mark.column))
    begun = f", {last.context} in line {last.context_mark.line + 1}" if last.context_mark else ""
    problem = re.sub(r"'!.*", "", str(last.problem))  # What looks like a tag may be a password.
    advice = "; write spaces instead of tabs" if "'\\t'" in str(last.problem) else ""
    if (found := re.search(":\xa0", text)) is not None:
        advice += f"; line {text.count(chr(10), 0, found.start()) + 1} has a no-break space after a colon"
    _refuse(last.problem_mark, f"it is not YAML: {problem}{begun}{advice}")


class _Composer:
    """Builds the nodes of the only document. Raises ValueError, or an error of PyYAML.

    Refuses foreign tags, and aliases that would make the document too large, before anything is expanded. The composer of
    libyaml has no limits, and overflows the stack of the process.
    """

    def __init__(self, text: str, loader_class: Any) -> None:
        self.root: yaml.Node | None = None
        self.doubts: dict[str, None] = {}
        self._loader = loader_class(text)
        self._lines = _LINE_END.split(text)
        #: The nodes and characters so far, with aliases expanded; and what these have added.
        self._size = self._aliased = (0, 0)
        #: The node of each anchor with its size, or None until the node is complete.
        self._anchors: dict[str, tuple[yaml.Node, int, int] | None] = {}
        while not isinstance(event := self._next_event(), yaml.StreamEndEvent):
            if isinstance(event, yaml.DocumentStartEvent):
                self._anchors.clear()
                node = self._node(self._next_event(), 0)
                if node.value == "":  # Empty documents do not count, such as that after a last `---`.
                    continue
                if self.root is not None:
                    _refuse(event.start_mark, "a second document begins; import each from a file of its own")
                self.root = node
        for number, line in enumerate(self._lines, 1):
            if line.startswith("\ufeff"):  # libyaml takes the mark for indentation, and PyYAML for a part of the name.
                self.doubts[f"line {number}: programs disagree about a byte order mark within a file; remove it"] = None
        if re.search(r"[&?]\S", text):
            self._check_indicators(yaml.scan(text, loader_class))

    def _next_event(self) -> Any:
        try:
            return self._loader.get_event()
        except (ValueError, OverflowError):  # Only PyYAML's own scanner raises these.
            _refuse(self._loader.get_mark(), "it is not YAML: an escape is no character; put a backslash in single quotes")

    def _line_at(self, mark: Any) -> str:
        return self._lines[mark.line] if mark.line < len(self._lines) else ""

    def _check_indicators(self, tokens: Iterator[Any]) -> None:
        """Note where the parsers end an anchor or a `?` without a space, as in `&an:chor` and `{?name: 1}`."""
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
        """Check and count the node that begins with an event. Messages do not quote it, because it may be a password."""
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
        if event.anchor is not None and self._anchors[event.anchor] is None:  # The same anchor further inside is the later one.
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


def _value_of(node: yaml.Node, doubts: dict[str, None]) -> Any:
    """Return what JSON has for a node. `doubts` gets the warnings."""
    if isinstance(node, yaml.MappingNode):
        return _mapping_of(node, doubts)
    if isinstance(node, yaml.SequenceNode):
        return [_value_of(item, doubts) for item in node.value]
    kind, text = node.tag.removeprefix(_TAG), _text_of(node)
    if kind == "null":
        return None
    if kind == "bool" and text.lower() in ("true", "false"):
        return text.lower() == "true"
    if kind in ("int", "float") and _NUMBER.fullmatch(text):
        return msgspec.Raw(text)
    if kind in ("bool", "int", "float"):
        meaning = "a truth value; write true or false" if kind == "bool" else "a number; write it as in JSON"
        words = f"the value stays text as it is written, but other programs read {meaning}, or put it in quotes"
        doubts[f"line {node.start_mark.line + 1}: {words}"] = None
    if kind == "timestamp" and isinstance(node, yaml.ScalarNode):
        with suppress(ValueError, AttributeError):  # It is not a valid date.
            timestamp = Timestamp(text)
            timestamp.value = yaml.constructor.SafeConstructor().construct_yaml_timestamp(node)
            return timestamp
    return text


def _text_of(node: yaml.Node) -> str:
    """PyYAML does not join the two escapes with which JSON writes an emoji."""
    try:
        return str(node.value.encode("utf-16", "surrogatepass").decode("utf-16"))
    except UnicodeError:
        _refuse(node.start_mark, "half of a surrogate pair is not text")


def _mapping_of(node: yaml.MappingNode, doubts: dict[str, None]) -> _Table:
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
            own[name] = _value_of(value, doubts)
            continue
        for source in reversed(value.value if isinstance(value, yaml.SequenceNode) else [value]):
            if not isinstance(source, yaml.MappingNode):
                _refuse(key.start_mark, "<< needs a mapping, or a list of mappings")
            merged = _mapping_of(source, doubts)
            table.update(merged)
            table.lines.update(merged.lines)
    table.update(own)
    table.lines.update({name: lines[name] for name in own})
    return table
