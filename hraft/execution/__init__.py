"""What both of a node's APIs, `hraft.web` and `hraft.etcd`, need to execute a request.

A handler returns a plan (`plans.py`), whose keys and leases are checked against the user's `permissions.py`. `watch_hub.py` sends
changes to the watchers, for each of which a `WatchFilter` selects and encodes them.
"""
