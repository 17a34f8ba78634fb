"""YAML, with the keys that the same document has as JSON.

PyYAML only composes the nodes, so no tag can create an object. Programs disagree about plain scalars such as `no`,
`010` and `22:22`. So each keeps its text, and is only a number or a truth value if JSON writes it like that, too.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final, NoReturn

import msgspec
import yaml

from hraft.cli.store.key_files.entries import Entry, Warn, quoted
from hraft.cli.store.key_files.nested import read_json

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
_LOST_VALUE: Final = re.compile(r" +#\S")
_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?")


def read_yaml(text: str, warn: Warn) -> Iterator[Entry]:
    """Read the mapping of a YAML file. Raises ValueError."""
    try:
        loader = _Loader(text)
        root = loader.only_document()
    except yaml.MarkedYAMLError as error:
        begun = f", {error.context} in line {error.context_mark.line + 1}" if error.context_mark else ""
        problem = re.sub(r"'!.*", "", str(error.problem))  # What looks like a tag may be a password.
        advice = "; write spaces instead of tabs" if "'\\t'" in str(error.problem) else ""
        _refuse(error.problem_mark, f"it is not YAML: {problem}{begun}{advice}")
    except yaml.reader.ReaderError as error:
        line = text.count("\n", 0, error.position) + 1
        raise ValueError(f"line {line}: YAML does not allow the character {text[error.position]!r}") from error
    if root is None:
        raise ValueError("it is empty; check the command that has written it")
    if not isinstance(root, yaml.MappingNode):
        _refuse(root.start_mark, "write a mapping with the keys and their values, such as `colour: blue`")
    doubts: dict[str, None] = {}
    document = msgspec.json.encode(_value_of(root, doubts)).decode()
    for doubt in list(doubts)[:_WARNINGS_COUNT]:
        warn(doubt)
    if len(doubts) > _WARNINGS_COUNT:
        warn(f"{len(doubts) - _WARNINGS_COUNT} more values need quotes")
    lines: dict[str, list[int]] = {}
    _note_lines(root, "", lines)
    for key, value, where in read_json(document, warn):
        numbers = lines.get(key.decode("utf-8", "replace"))
        yield key, value, f"line {numbers.pop(0)}" if numbers else where


def _note_lines(node: yaml.Node, prefix: str, lines: dict[str, list[int]]) -> None:
    """Find the lines of each key. It has two if a file has both `a/b` and a nested `b`."""
    for name, value in node.value:
        if isinstance(value, yaml.MappingNode) and value.value:
            _note_lines(value, f"{prefix}{name.value}/", lines)
        else:
            lines.setdefault(prefix + name.value, []).append(name.start_mark.line + 1)


def _refuse(mark: Any, reason: str) -> NoReturn:
    raise ValueError(f"line {mark.line + 1}: {reason}")


class _Loader(yaml.SafeLoader):
    """Refuses foreign tags, and aliases that would make the document too large, before anything is expanded."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self._depth = 0
        #: The nodes and characters so far, with aliases expanded; what these have added; and what each anchor stands for.
        self._size = self._aliased = (0, 0)
        self._sizes: dict[str, tuple[int, int]] = {}

    def only_document(self) -> yaml.Node | None:
        """Empty documents do not count, such as that after a last `---`."""
        root = None
        while self.check_node():
            mark, node = self.peek_event().start_mark, self.get_node()  # type: ignore[no-untyped-call]
            self._sizes.clear()
            if node is not None and node.value != "":
                if root is not None:
                    _refuse(mark, "a second document begins; import each from a file of its own")
                root = node
        return root

    def fetch_flow_collection_start(self, token_class: Any) -> None:
        """The scanner looks ahead, and needs more time for each bracket that is open."""
        if self.flow_level > DEPTH:
            _refuse(self.get_mark(), "it is nested too deeply")
        super().fetch_flow_collection_start(token_class)

    def scan_flow_scalar(self, style: Any) -> Any:
        try:
            return super().scan_flow_scalar(style)
        except (ValueError, OverflowError):
            _refuse(self.get_mark(), "it is not YAML: an escape is no character; put a backslash in single quotes")

    def compose_node(self, parent: Any, index: Any) -> Any:
        """Check and count the next node. Messages do not quote it, because it may be a password without quotes."""
        event, before = self.peek_event(), self._size  # type: ignore[no-untyped-call]
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in self.anchors:
                _refuse(event.start_mark, "undefined alias; put a value that begins with * in quotes")
            node = super().compose_node(parent, index)
            self._count_alias(event)
            return node
        if event.tag not in (None, "!", *(_TAG + name for name in _TAGS[type(event)])):
            _refuse(event.start_mark, "the tag is not supported; put a value that begins with ! in quotes")
        if event.tag == _TAG + "null" and event.value.lower() not in ("", "~", "null"):
            _refuse(event.start_mark, "a value with the tag !!null would be lost")
        if event.anchor in self.anchors:
            _refuse(event.start_mark, "the anchor occurs twice; put a value that begins with & in quotes")
        if event.anchor and isinstance(event, yaml.ScalarEvent) and not event.value and not event.style:
            _refuse(event.start_mark, "the anchor has no value; write null, or put a value that begins with & in quotes")
        if self._depth >= DEPTH:
            _refuse(event.start_mark, "it is nested too deeply")
        self._depth += 1
        node = super().compose_node(parent, index)
        self._depth -= 1
        if isinstance(node, yaml.ScalarNode):
            if event.tag == "!":
                node.tag = _TAG + "str"
            elif event.tag is None and node.style is None and _NUMBER.fullmatch(node.value):
                node.tag = _TAG + "float"  # For PyYAML, 1e3 is text.
        self._size = self._size[0] + 1, self._size[1] + len(getattr(event, "value", ""))
        if event.anchor is not None:
            self._sizes[event.anchor] = self._size[0] - before[0], self._size[1] - before[1]
        return node

    def _count_alias(self, event: Any) -> None:
        if event.anchor not in self._sizes:
            _refuse(event.start_mark, f"the alias {quoted(event.anchor)} is inside of its own anchor")
        nodes_count, characters_count = self._sizes[event.anchor]
        self._size = self._size[0] + nodes_count, self._size[1] + characters_count
        self._aliased = self._aliased[0] + nodes_count, self._aliased[1] + characters_count
        if self._aliased[0] > ALIASED_NODES_COUNT or self._aliased[1] > ALIASED_CHARACTERS_COUNT:
            limit = f"{ALIASED_NODES_COUNT:,} names and values, or {ALIASED_CHARACTERS_COUNT:,} characters"
            _refuse(event.start_mark, f"the aliases add more than {limit}")


def _value_of(node: yaml.Node, doubts: dict[str, None]) -> Any:
    """Return what JSON has for a node. `doubts` gets the warnings."""
    if isinstance(node, yaml.MappingNode):
        return _mapping_of(node, doubts)
    if isinstance(node, yaml.SequenceNode):
        return [_value_of(item, doubts) for item in node.value]
    kind, text = node.tag.removeprefix(_TAG), _text_of(node)
    if kind == "null":
        if not text and _LOST_VALUE.match(node.end_mark.buffer or "", node.end_mark.pointer):
            doubts[f"line {node.start_mark.line + 1}: the value is null; put one that begins with # in quotes"] = None
        return None
    if kind == "bool" and text.lower() in ("true", "false"):
        return text.lower() == "true"
    if kind in ("int", "float") and _NUMBER.fullmatch(text):
        return msgspec.Raw(text)
    if kind in ("bool", "int", "float"):
        meaning = "a truth value; write true or false" if kind == "bool" else "a number; write it as in JSON"
        words = f"the value stays text as it is written, but other programs read {meaning}, or put it in quotes"
        doubts[f"line {node.start_mark.line + 1}: {words}"] = None
    return text


def _text_of(node: yaml.Node) -> str:
    """PyYAML does not join the two escapes with which JSON writes an emoji."""
    try:
        return str(node.value.encode("utf-16", "surrogatepass").decode("utf-16"))
    except UnicodeError:
        _refuse(node.start_mark, "half of a surrogate pair is not text")


def _mapping_of(node: yaml.MappingNode, doubts: dict[str, None]) -> dict[str, Any]:
    own: dict[str, Any] = {}
    merged: dict[str, Any] = {}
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
            merged |= _mapping_of(source, doubts)
    return merged | own
