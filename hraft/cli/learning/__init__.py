"""The commands for learning Raft: `hraft study` and `hraft lab`."""
