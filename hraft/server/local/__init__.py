"""Starts nodes as child processes on this machine, for `hraft dev` and for tests. Start reading at `node_process.py`."""
