"""The process in which a node runs: its reactor, threads, memory, log output and supervisor."""
