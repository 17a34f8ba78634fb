"""What test_import_export.py shares with its slow tests in tests/slow/edges/cli/store."""

from __future__ import annotations

#: After this many requests, an import knows that more than 128 keys change.
COMPARISONS_COUNT = 3
