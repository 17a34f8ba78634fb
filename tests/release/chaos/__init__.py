"""Run real nodes with faults, and check the history of their clients. `python -m tests.release.chaos --help`."""
