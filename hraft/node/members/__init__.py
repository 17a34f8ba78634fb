"""How a node manages and observes the members of its cluster. `hraft.node` lists the modules.

A node can normally change its address without help. But if members have joined or been replaced while it was down, it also
needs `--join` with another member's HTTP address, and `--join-auth` if the cluster requires a login.

If the cluster has no leader, the moved node may need the vote of a member that joined while it was down. In that case, restart
that member too, with the moved node's new HTTP address in `--join`.

A member that has received a vote or an acknowledgement from one copy of a directory rejects a node that runs from another copy,
unless that member has restarted since. The rejected node flags its directory as a copy. `hraft log` and `hraft recover` can
still read a flagged directory.

It does no harm if a node starts from the old disk of a replaced member, because Raft treats the old and new nodes as different
members.

Neither --leave-on-stop nor --reap-after removes a member if the cluster would lose its quorum. With --leave-on-stop, a node
leaves the cluster within 8 seconds of SIGTERM, or logs why it has to stay. With --reap-after, a new leader starts counting from
zero.

A member falls behind while writes arrive faster than its link can carry them. If it is needed for a majority, writes wait for
it.

Each member needs a link of at least 100 kbit/s. If a member behind a slow link might ever be needed for a majority, raise
--election-timeout on every node, for example to 2000 for 1 Mbit/s. Otherwise, one large write can unseat the leader.

All nodes need the same --reap-after: at least 10 seconds, and preferably several hours.
"""
