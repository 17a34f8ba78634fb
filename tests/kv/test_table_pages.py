"""A page of keys is sent over several reactor turns, while the table changes."""

from hraft.kv.commands import TO_THE_LAST
from hraft.kv.table import Table


def test_a_range_with_a_limit_does_not_change() -> None:
    """It shows the keys at the revision in its response."""
    table = Table()
    for key in (b"a", b"c", b"d"):
        table.put(key, b"old", 1, 0)
    page = table.range(b"", TO_THE_LAST, limit=2)
    for key in (b"a", b"b"):
        table.put(key, b"new", 2, 0)
    assert [(b"a", b"old"), (b"c", b"old")] == [(key, record.value) for key, record in page]
