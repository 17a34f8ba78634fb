"""What test_commands.py shares with its slow tests in tests/slow/kv."""

from hypothesis import strategies as st

from hraft.kv.commands import (
    Delete,
    Set,
    SetMany,
)

PAIRS = st.dictionaries(st.binary(), st.binary(), max_size=5).map(lambda pairs: SetMany(tuple(pairs.items())))


COMMANDS = st.builds(Set, st.binary(), st.binary()) | st.builds(Delete, st.binary()) | PAIRS
