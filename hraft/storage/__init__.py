"""The storage of a node: the log, snapshots and the data directory (docs/internals/disk-format.md)."""
