"""What test_codec.py shares with its slow tests in tests/slow/raft."""

from __future__ import annotations

import json

from hypothesis import strategies as st

from hraft.raft.codec import new_entry
from hraft.raft.types import Configuration, EntryKind

positions = st.integers(1, 2**63 - 1)


names = st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=12)


json_values = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.text(st.characters(exclude_categories=["Cs"])),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=8,
)


commands = st.builds(
    lambda value, ascii_only, spaced: json.dumps(
        value, ensure_ascii=ascii_only, separators=(", ", ": ") if spaced else (",", ":")
    ).encode("utf-8", "surrogatepass"),
    json_values,
    st.booleans(),
    st.booleans(),
).filter(lambda command: b"\xed" not in command and b"\\ud" not in command)


@st.composite
def configurations(draw: st.DrawFn) -> Configuration:
    ids = draw(st.lists(names, min_size=1, max_size=6, unique=True))
    kinds = draw(st.lists(st.sampled_from("vlr"), min_size=len(ids), max_size=len(ids)))
    voters = {name: f"{name}:1" for name, kind in zip(ids, kinds, strict=True) if kind == "v"}
    learners = {name: f"{name}:1" for name, kind in zip(ids, kinds, strict=True) if kind == "l"}
    removed = tuple(name for name, kind in zip(ids, kinds, strict=True) if kind == "r")
    return Configuration(voters, learners, removed, tuple(draw(st.permutations(list(learners))))[: draw(st.integers(0, 2))])


entries = st.one_of(
    st.builds(new_entry, positions, positions, st.just(EntryKind.COMMAND), commands),
    st.builds(new_entry, positions, positions, st.just(EntryKind.NOOP)),
    st.builds(new_entry, positions, positions, st.just(EntryKind.CONFIGURATION), st.just(b""), configurations()),
)
