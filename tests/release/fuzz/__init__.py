"""Fuzz targets: functions that must handle arbitrary input. docs/internals/testing.md describes how to run them.

There is a target for everything that reads foreign bytes (`--list`). A finding prints the command that repeats it. For any input,
only documented errors may occur, within one second and 64 MiB. New commands, messages and routes are included automatically. For
anything else, add a `Target`, and a mutation to `tests/release/fuzz/test_targets.py`.
"""
