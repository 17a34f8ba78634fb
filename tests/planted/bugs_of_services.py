"""What `hraft/service` promises, and a little of `hraft/peers` and `hraft/kv`. Data only, see `planted_bug`."""

from planted_bug import both, bug

_ONE_CLUSTER = "there is one cluster, and each address belongs to one node"
_LINKS = "hraft.peers is not simulated"
_PROMPTNESS = "only slower: the client gets the error after the timeout"
_THREADS = "hraft.server.worker is not simulated"
_SECOND = "a second protection: "
_SAME = "all simulated nodes have the same wrong data"

_IN_ORDER = bug(
    "", "", "node/state_machine", "        assert entry.index == self.applied_id.index + 1, (self.applied_id, entry.id)\n", ""
)
_C4 = bug(
    "C4a",
    "a client gets the result of another entry with the same index",
    "node/proposals",
    "            if proposal.entry_id == entry_id:\n",
    "            if proposal.entry_id.index == entry_id.index:\n",
    unseen=_SECOND + "a deposed leader has responded to all clients (C5)",
)
_C5 = bug(
    "C5",
    "a client gets no error when the leader steps down",
    "node/runtime",
    "            if old_role is Role.LEADER:\n",
    "            if False:\n",
    unseen=_PROMPTNESS,
)

CLIENTS = (
    _C4,
    _C5,
    both("C4+C5", "a client gets the result of an entry of another leader", _C4, _C5),
    bug(
        "C4b",
        "proposals of a former leader are reported as not executed",
        "node/proposals",
        "(overtaken):\n            _fail(proposal, OutcomeUnknown(",
        "(overtaken):\n            _fail(proposal, ProposalDropped(",
    ),
    bug(
        "C4c",
        "proposals that take too long are reported as not executed",
        "node/proposals",
        'OutcomeUnknown(f"not applied',
        'ProposalDropped(f"not applied',
    ),
    bug(
        "C4d",
        "forwarded proposals without a response are reported as not executed",
        "node/forwarding",
        "    if failure.check(PeerUnreachable):\n        raise ProposalDropped(",
        "    if failure.check(PeerUnreachable, OutcomeUnknown):\n        raise ProposalDropped(",
    ),
    bug(
        "C4f",
        "a command is repeated although the next leader has it",
        "node/retries",
        "and each.command not in replicated:",
        "and True:",
    ),
    bug(
        "C4e",
        "proposals that a snapshot replaces are reported as not executed",
        "node/proposals",
        "_fail(self.pending.popleft(), OutcomeUnknown(reason))",
        "_fail(self.pending.popleft(), ProposalDropped(reason))",
    ),
    bug(
        "L19a",
        "the last entry of a turn is applied twice",
        "node/state_machine",
        "        self.queue.extend(entries)\n",
        "        self.queue.extend((*entries, entries[-1]))\n",
    ),
    both(
        "L19b",
        "the last entry of a turn is applied twice, and the order is not checked",
        _IN_ORDER,
        bug(
            "",
            "",
            "node/state_machine",
            "        self.queue.extend(entries)\n",
            "        self.queue.extend((*entries, entries[-1]))\n",
        ),
    ),
    both(
        "L19c",
        "entries are applied in the wrong order",
        _IN_ORDER,
        bug("", "", "node/state_machine", "queue.popleft()", "queue.pop()"),
    ),
    bug(
        "L24",
        "proposals are accepted while too many entries wait to be applied",
        "node/runtime",
        "            self._check_capacity(command)\n",
        "            pass\n",
        unseen="there are too few simulated clients to reach the limit",
    ),
    bug(
        "X2c",
        "there is no time limit for applying entries in one turn",
        "node/state_machine",
        " or self._clock.seconds() >= deadline:\n",
        ":\n",
        unseen="applying an entry takes no simulated time",
    ),
    bug(
        "R7",
        "a read does not wait until its index is applied",
        "node/reads",
        "        if not read.is_local or read_index <= self._applied_index:\n",
        "        if True:\n",
    ),
    bug(
        "R8",
        "a node serves clients before it has loaded the snapshot",
        "node/runtime",
        "        if recovered.snapshot is not None:\n",
        "        if False:\n",
    ),
    bug(
        "R8b",
        "a restarted node serves stale reads too early",
        "node/recovery",
        "        return self._is_done\n",
        "        return True\n",
    ),
    bug(
        "R8c",
        "commit.json is used even if it does not match the log",
        "raft/node",
        "        if self.state.log.holds(committed):\n",
        "        if committed.index <= self.state.log.last_index:\n",
        unseen="no simulated fault copies files of another node",
    ),
    bug(
        "R9",
        "a follower answers linearizable reads without asking the leader",
        "node/runtime",
        "        self.loop.wake()\n        return self.reads.gather(",
        "        read_id = self.reads.next_id()\n"
        "        waiting = self.reads.wait(read_id, self._clock.seconds())\n"
        "        self.reads.confirm(read_id, self.node.commit_index)\n"
        "        return waiting\n"
        "        return self.reads.gather(",
    ),
)

SAVES = (
    bug(
        "D1d",
        "a failed save is repeated",
        "node/loop",
        "        if not failure.check(StorageFull):\n",
        "        if False:\n",
    ),
    bug(
        "D1e",
        "a node continues after a disk error",
        "node/loop",
        '            self._environment.halt(f"a save failed: {in_words(failure.value)}")\n            return\n',
        "            self._done(None)\n            return\n",
    ),
    bug("D3a", "a full disk stops the node", "node/loop", "        if not failure.check(StorageFull):\n", "        if True:\n"),
    bug(
        "D3b",
        "a save that failed on a full disk is never repeated",
        "node/loop",
        "        if not self._is_stopped:\n            self._retry =",
        "        if False:\n            self._retry =",
    ),
    bug(
        "D3c",
        "a save that failed on a full disk is treated as successful",
        "node/loop",
        "        if not self._is_stopped:\n            self._retry =",
        "        self._done(None)\n        if False:\n            self._retry =",
    ),
    bug(
        "L6e",
        "a save is treated as finished when it begins",
        "node/loop",
        "            runtime.log_writer.start(ready.save)\n",
        "            runtime.log_writer.start(ready.save)\n            self._node.saved(ready.save.number)\n",
        "            self._node.saved(save.number)\n",
        "",
    ),
    bug(
        "X2a",
        "the reactor thread waits for every save, even on a slow disk",
        "server/worker",
        "self._last_seconds < self._patience_seconds",
        "self._thread is not None",
        unseen=_THREADS,
    ),
    bug(
        "X2b",
        "the result of a save is lost if it arrives just after the reactor thread stopped waiting",
        "server/worker",
        "            self.is_awaited = False\n",
        "            pass\n",
        unseen=_THREADS,
    ),
)

SNAPSHOTS_ON_THE_WAY = (
    bug(
        "S5b",
        "a received snapshot is loaded before it is durable",
        "node/loop",
        "            runtime.applier.expect_restore(ready.restore)\n",
        "            runtime.applier.expect_restore(ready.restore)\n            runtime.applier.restore(ready.restore)\n",
    ),
    bug(
        "S13c",
        "a second received snapshot is loaded before it is durable",
        "node/state_machine",
        " or not self._is_restore_installed:",
        ":",
    ),
    bug(
        "S17",
        "the log that a follower needs after a snapshot is compacted during the transfer",
        "node/state_machine",
        "min(first_index, needed_index)",
        "first_index",
        unseen="only slower: the follower may need another snapshot",
    ),
    bug(
        "S7",
        "entries are applied while a snapshot is being loaded",
        "node/state_machine",
        "        if self._restore is not None or self._is_stopped or not queue:\n",
        "        if self._is_stopped or not queue:\n",
    ),
    bug(
        "S8c",
        "chunks are accepted in any order",
        "node/snapshot_transfer",
        "        if chunk.offset != receiving.next_offset or not chunk.data:\n",
        "        if not chunk.data:\n",
    ),
    bug(
        "S8d",
        "a chunk of another transfer is accepted",
        "node/snapshot_transfer",
        "not receiving.is_of(sender, chunk)",
        "False",
    ),
    bug(
        "S9b",
        "a lost chunk is not repeated",
        "node/snapshot_transfer",
        "            self._send(sending, sending.chunk)\n",
        "            pass\n",
    ),
    bug(
        "S13b",
        "a second snapshot is received while the first one is being installed",
        "node/snapshot_transfer",
        "        if self._node.is_installing_snapshot:\n            return",
        "        if False:\n            return",
        unseen=_SECOND + "the core accepts one at a time (S13), and received files are kept",
    ),
    bug(
        "S14b",
        "a snapshot contains the newest configuration, even if it is uncommitted",
        "node/state_machine",
        "applier.applied_id.term, applier.configuration)",
        "applier.applied_id.term, self._node.configuration)",
    ),
)

MEMBERS = (
    bug(
        "D19g",
        "a voter that has lost its disk gets the response that it is a member",
        "node/membership",
        "        if empty_log:\n",
        "        if False:\n",
    ),
    bug(
        "D20a",
        "a late response of a voter causes all its later join requests to be rejected",
        "node/membership",
        '            raise _not_now(\n                f"the log of',
        '            raise ChangeRefused(\n                f"the log of',
    ),
    bug(
        "M8",
        "the leader does not check which node answers at the address of a joining node",
        "node/membership",
        "        if identity.node_id != node_id:\n",
        "        if False:\n",
        unseen=_ONE_CLUSTER,
    ),
    bug(
        "M15",
        "a node of another cluster is accepted",
        "node/membership",
        '        if identity.cluster_id not in ("", self._cluster_id):\n',
        "        if False:\n",
        unseen=_ONE_CLUSTER,
    ),
    bug(
        "M16",
        "a member can have two addresses",
        "node/membership",
        "if identity.node_id == node_id and not is_same_process:",
        "if False:",
        unseen=_ONE_CLUSTER,
    ),
    bug(
        "M20",
        "a joining node gets a positive response before the change is committed",
        "node/membership",
        "        if not self._node.is_configuration_committed or configuration",
        "        if configuration",
    ),
)

PEERS = (
    bug(
        "M14",
        "connections of unknown nodes are accepted",
        "peers/listener",
        "        if rejection:\n",
        "        if False:\n",
        unseen=_LINKS,
    ),
    bug(
        "C6",
        "a node that is not the leader forwards the request of another node",
        "node/service",
        "            if runtime.node.role is not Role.LEADER:\n                raise NotLeader(runtime.node.known_leader_id)\n",
        "",
        "return self._propose(runtime, request.command).addCallback",
        "return runtime.forwarder.propose(request.command).addCallback",
        unseen="only slower",
    ),
)

ALARMS = (
    bug(
        "O14a",
        "the hash of a member belongs to a later entry than requested",
        "node/state_machine",
        "        if applied_id.index == self._marked_index:\n",
        "        if applied_id.index > self._marked_index > 0:\n",
    ),
    bug(
        "O14b",
        "the leader reports a difference to no other node",
        "node/corruption_check",
        'verdict = b"" if alarm is None else msgspec.json.encode(alarm)',
        'verdict = b""',
        unseen="simulated states never differ",
    ),
    bug(
        "O14c",
        "the alarm for different states ends while the leader still finds the difference",
        "node/corruption_check",
        "            self._reported_seconds = now\n",
        "            pass\n",
        unseen="simulated states never differ",
    ),
    bug(
        "O14d",
        "the histories are compared, although they may differ after an upgrade from snapshots of format 1",
        "kv/store",
        "has_history=False",
        "has_history=True",
        unseen="all simulated nodes have the same version",
    ),
    bug(
        "O16",
        "writes are accepted until the disk is full",
        "node/health",
        "        self._is_below = use.free_bytes < bound\n",
        "",
        unseen="simulated nodes do not check their free disk space",
    ),
    bug(
        "O16b",
        "the alarm for a full disk stays although the member no longer reports it",
        "node/member_status",
        "VIEW_REPEAT_SECONDS * 3)",
        "1e9)",
        unseen="the value is only displayed",
    ),
    bug(
        "O16c",
        "an old status of the members never expires",
        "node/member_status",
        "        return {} if is_old or",
        "        return {} if",
        unseen="the value is only displayed",
    ),
    bug(
        "O17",
        "a node without a leader reports that it is ready",
        "node/health",
        'Check("quorum", facts.has_leader_contact, words)',
        'Check("quorum", True, words)',
        unseen="simulated clients do not request /readyz",
    ),
)

STORE = (
    bug(
        "C1",
        "a repeated write is executed again",
        "kv/store",
        "        if known is not None:\n",
        "        if False:\n",
    ),
    bug(
        "C2",
        "a snapshot contains no sessions",
        "kv/store",
        "State(self._keyspace, self._sessions, self.users))",
        "State(self._keyspace, Sessions(), self.users))",
    ),
    bug(
        "C8a",
        "a snapshot contains changes that were made after it began",
        "kv/table",
        "        if leaf.age != self._age:\n            leaf = self._own_leaf(number)\n",
        "",
    ),
    bug(
        "C8b",
        "a new key is not counted",
        "kv/table",
        "        self._counts[number] += 1\n",
        "",
    ),
    bug(
        "C8c",
        "keys are searched in the wrong leaf after a leaf was split",
        "kv/table",
        "[keys[at] if at else bound for at in starts]",
        "[bound for at in starts]",
    ),
    bug(
        "C14",
        "a nested comparison sees a change of its transaction",
        "kv/keyspace",
        "all(_is_true(keyspace, compare) for compare in transaction.compare)",
        "all(_is_true(keyspace, each) and not any(isinstance(put, Put) and put.key == each.key for put in executed) "
        "for each in transaction.compare)",
        unseen=_SAME,
    ),
    bug(
        "C17a",
        "a key keeps a lease that does not exist any more",
        "kv/keyspace",
        "lease = 0 if keyspace.has_ended(previous) else previous.lease",
        "lease = previous.lease",
    ),
    bug(
        "C17b",
        "the keys of ended leases are deleted in the order in which the leases ended, which snapshots do not contain",
        "kv/leases",
        "for lease in sorted(self._ended):",
        "for lease in self._ended:",
    ),
    bug(
        "O24a",
        "the feature level is raised before all members support it",
        "node/upgrade",
        "min(map(self._supported_level, node.configuration.members))",
        "self._environment.feature_level",
    ),
    bug(
        "O24b",
        "a member that is down counts as upgraded",
        "node/upgrade",
        "return 0 if identity is None else identity.feature_level or 0",
        "return 1 if identity is None else identity.feature_level or 0",
    ),
    bug(
        "O24c",
        "an unknown command is skipped",
        "kv/store",
        """            raise FormatUnknown(f"{reason} ({error})") from error\n""",
        """            return NotDone("bad_revision", reason)\n""",
        unseen="all simulated nodes know all commands",
    ),
    bug(
        "C15a",
        "a read of an earlier revision returns the record before the last change, not before the first one",
        "kv/history",
        "if event.key not in found and is_within",
        "if is_within",
    ),
    bug(
        "C15b",
        "a compaction also removes the given revision",
        "kv/store",
        "keyspace.history.compact(revision - 1)",
        "keyspace.history.compact(revision)",
        unseen=_SAME,
    ),
)
