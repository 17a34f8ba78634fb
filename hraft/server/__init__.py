"""The server that `twist hraft` runs: it parses the options, starts and stops a node, and joins a cluster.

Start reading at `service.py`. This table lists the main modules:

    tap.py           the entry point of `twist hraft`
    options.py       the command line, which becomes the `NodeSettings` of `settings.py`
    service.py       `HraftService`: opens the data directory and the ports, and connects all parts
    security.py      TLS certificates and authentication
    cluster/         founding and joining a cluster, and detecting a split brain
    process/         the reactor, worker threads, memory, log output and systemd
    lease_expiry.py  the leader's timers for leases
    key_expiry.py    the leader's timers for keys with a time to live
    backups.py       scheduled backups
    node_process.py  nodes as child processes, for `hraft dev` and for tests

The modules in `cluster/` and `process/` name their loggers explicitly. Users filter JSON logs by the field `logger`, so its
values must not depend on the folder of a module.
"""
