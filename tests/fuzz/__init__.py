"""Fuzz targets: functions that must handle arbitrary input. docs/testing.md describes how to run them."""

import sys
from pathlib import Path

for _part in (".", "raft", "http", "web"):
    _folder = str(Path(__file__).resolve().parent.parent / _part)
    if _folder not in sys.path:
        sys.path.append(_folder)
