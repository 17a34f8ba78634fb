"""What leases of clients, reads by the leader's lease, and watches promise (docs/http-api.md). Data only, see `planted_bug`."""

from tests.release.planted.planted_bug import both, bug

_ALL_REIGNS = bug(
    "",
    "",
    "server/lease_expiry",
    "        if term is not None:\n            leadership = self._leadership = _Leadership()\n",
    "        if True:\n            leadership = self._leadership = _Leadership()\n",
)
_BY_ANYBODY = bug(
    "",
    "",
    "server/lease_expiry",
    "self._node.propose(encode_command(ExpireLeases",
    "self._node.submit(encode_command(ExpireLeases",
)

_MARGIN = "the margin for clock differences is enough, unless the election timeout is very short"

LEASES = (
    bug(
        "C9a",
        "after an election or a grant, leases have less than their time",
        "server/lease_expiry",
        "[granted] = self._clock.seconds() + lease.ttl_seconds\n",
        "[granted] = self._clock.seconds() + lease.ttl_seconds / 4\n",
    ),
    bug(
        "C9b",
        "a deposed leader can renew a lease",
        "server/lease_expiry",
        "        return self._node.confirm_read(ReadLevel.LINEARIZABLE).addCallback(self._confirmed, request, arrived_at)\n",
        "        from twisted.internet.defer import maybeDeferred\n"
        "        return maybeDeferred(self._confirmed, 0, request, arrived_at)\n",
    ),
    bug(
        "C9c",
        "a lease is renewed although its end was proposed",
        "server/lease_expiry",
        "            if request.lease in leadership.ending:\n",
        "            if False:\n",
    ),
    both("C9d", "a former leader continues to end leases by its own clock", _ALL_REIGNS, _BY_ANYBODY),
    bug(
        "C9e",
        "a lease is renewed although its end may be committed",
        "server/lease_expiry",
        "if outcome.check(NotLeader, ProposalDropped):",
        "if outcome.check(HraftError):",
        unseen="no simulated client renews a lease between the failure and the next attempt",
    ),
    bug(
        "C10a",
        "leases never expire",
        "server/lease_expiry",
        "            self._end(leadership, expired)\n",
        "            pass\n",
    ),
    bug(
        "C10b",
        "keys remain after the end of their lease",
        "kv/store",
        "ended.next_ended_keys(self._limits.lease_slice_keys_count)",
        "[]",
    ),
    bug(
        "C10c",
        "a key that was written again without its lease is still deleted with it",
        "kv/keyspace",
        "self.leases.detach(key, previous.lease)",
        "pass",
    ),
    bug(
        "C10d",
        "the leader does not delete the remaining keys of a large lease",
        "server/lease_expiry",
        "        has_ended_keys = self._store().ended_keys_count > 0\n",
        "        has_ended_keys = False\n",
        unseen="simulated leases have few keys",
    ),
)

_NO_INTRUDER = "no simulated program touches the keys of a lock"
RECIPES = (
    bug(
        "C12a",
        "one attempt can use the whole deadline of a call",
        "client/routing/caller",
        "if request.is_write and not request.is_repeatable:",
        "if True:",
    ),
    bug(
        "C12b",
        "a write without a key is repeated although it may have been executed",
        "client/routing/caller",
        "            if not self._request.is_repeatable:\n",
        "            if False:\n",
    ),
    bug(
        "C13a",
        "any key below the name of a lock is treated as a waiting client",
        "client/recipes/lock_queue",
        'return pair is not None and pair.lease is not None and pair.key == prefix + b"%016x" % pair.lease',
        "return pair is not None",
        unseen=_NO_INTRUDER,
    ),
    bug(
        "C13b",
        "the holder of a lock does not notice that its key was deleted",
        "client/recipes/lock_queue",
        "        self.lease.key = self.key\n",
        "",
        unseen=_NO_INTRUDER,
    ),
)

LEASE_READS = (
    bug(
        "R11a",
        "a lease of the leader is longer than the time in which voters do not vote",
        "node/reads",
        "LEASE_SHARE = 0.8",
        "LEASE_SHARE = 4.0",
    ),
    bug("R11b", "a leader answers lease reads after a leadership transfer", "raft/node", "leadership.has_transferred or ", ""),
    bug(
        "R11c",
        "a restarted voter votes immediately",
        "raft/state",
        "        self.ticks_since_leader = 0 if self.log.last_index else settings.election_timeout_ticks\n",
        "        self.ticks_since_leader = settings.election_timeout_ticks\n",
    ),
    bug(
        "R11d",
        "a lease of the leader is counted from the responses instead of the heartbeat",
        "node/reads",
        "self._rounds.append((self.last_round + 1, turn_began_at))",
        'self._rounds.append((self.last_round + 1, float("inf")))',
    ),
    bug(
        "R11e",
        "a lease of the leader has no margin for two consecutive ticks",
        "node/reads",
        "(timing.election_timeout_ticks - 2)",
        "(timing.election_timeout_ticks - 1)",
        unseen=_MARGIN,
    ),
    bug(
        "R11f",
        "a lease read does not wait until committed entries are applied",
        "node/runtime",
        "self.reads.at(self.node.commit_index,",
        "self.reads.at(self.applier.applied_id.index,",
        unseen="a leader rarely has a lease before it has applied all entries",
    ),
    bug(
        "R11g",
        "the age of a read relies on the commit index of a deposed leader",
        "node/reads",
        "if term == applied.term and commit_index <= applied.index:",
        "if commit_index <= applied.index:",
        unseen="the age of reads is not checked",
    ),
)

WATCHES = (
    bug("C11a", "a snapshot contains no history", "kv/snapshot", "keyspace.history.events()", "[]"),
    bug(
        "C11b",
        "the events of one revision are sent in several messages",
        "kv/history",
        "        for found, events in groupby(self._after(revision), key=_revision_of):\n"
        "            yield Change(found, tuple(events))\n",
        "        for event in self._after(revision):\n            yield Change(event.revision, (event,))\n",
    ),
    bug(
        "C11c",
        "the history begins later than reported",
        "kv/history",
        "        self.oldest_revision = max(self.oldest_revision, self._kept_revision)\n",
        "        self.oldest_revision = max(self.oldest_revision, self._kept_revision - 1)\n",
    ),
    bug(
        "C11d",
        "a slow watcher misses the last revision that has left the history",
        "web/store/watch_hub",
        "store.kept_revision > watcher.position:",
        "store.kept_revision > watcher.position + 1:",
        unseen="no simulated watcher reads slowly",
    ),
)
