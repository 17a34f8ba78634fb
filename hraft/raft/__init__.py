"""The Raft consensus algorithm as a pure library, which uses no clock, disk, network, threads or randomness of its own.

`RaftNode` is a state machine. Report events to it, then do the work that its `ready` method returns:

    node = RaftNode("n1", Settings(), random.randint, recovered.hard_state, entries=recovered.entries)

    node.tick()                        every tick_seconds
    node.step(envelope)                a message from a peer
    node.propose(command)              a client's write, on the leader
    node.read_index(read_id)           a client's linearizable read, on the leader

    ready = node.ready()               after one or more of these events
    for envelope in ready.send:        1. send the messages
        transport.send(envelope)
    storage.save(ready.save)           2. persist: in another thread, then call node.saved(ready.save.number)
    state_machine.restore(...)         3. load ready.restore, a received snapshot, once its save is durable
    state_machine.apply(...)           4. apply the entries in ready.committed
    answer(ready.reads)                5. answer each read once its read_index is applied

Send the messages without waiting for the save. A message that depends on the save, such as a vote or the acknowledgement of an
entry, is not in `ready.send` yet. The node holds such a message back until `saved` is called, and returns it in the next `Ready`.
See `RaftState.send_after_persist`, which implements "persist before responding to RPCs" (Section 3.8).

Section numbers refer to Diego Ongaro's dissertation, "Consensus: Bridging Theory and Practice" (2014). This table lists
the main modules with the rules and the sections that they implement:

    election.py     pre-vote, votes, who may campaign           3.4, 3.6.1, 9.6
    leader.py       replication, commit index, transfer         3.5, 3.6.2, 3.10
    follower.py     AppendEntries and InstallSnapshot           3.5, 5.1
    membership.py   configuration changes                       4
    read_index.py   linearizable reads without a log entry      6.4
    avoidance.py    voters that prefer not to lead
    log.py          the log, and which part of it is persisted  3.8
    state.py        all state of a node                         Figure 3.1
    node.py         `RaftNode`: term checks, dispatch           3.3
"""
