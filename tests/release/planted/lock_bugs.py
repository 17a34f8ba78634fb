"""The mutations of the rules for locks and restores.

Many of these rules matter only after several rare events in a row, so each row names the tests that must fail. The mutations of
a restore's promises are in `tests/worlds/clients/test_live_restores.py`.
"""

from tests.release.planted.bugs import bug

_JOIN_MODEL = "tests/kv/test_store_model.py::test_joins_behave_like_the_model"
_RESTORE_MODEL = "tests/kv/test_store_model.py::test_restores_behave_like_the_model"
_TICKETS = "tests/client/recipes/test_tickets.py"
_RESTORES = "tests/kv/test_restore.py"
_LOST_LOCKS = "tests/kv/test_lost_locks.py"

LOCK_BUGS = (
    bug(
        "C23a",
        "the retry of a join gets its first result after its key has left the queue",
        "kv/store",
        "return self._ended_join(command.command, known) or known",
        "return known",
        tests=_JOIN_MODEL,
    ),
    bug(
        "C23b",
        "a join that arrives after its withdrawal enters the queue",
        "kv/store",
        'if self._sessions.answer(command.client, serial, b"") is None:',
        "if False:",
        tests=_JOIN_MODEL,
    ),
    bug(
        "C23c",
        "a withdrawal leaves the key in the queue",
        "kv/store",
        "self._keyspace.leases.tickets.get((command.client, serial), 0)",
        "0",
        tests=_JOIN_MODEL,
    ),
    bug(
        "C23d",
        "a user can withdraw the join of another user",
        "kv/store",
        "is not None and found.owner == command.owner:",
        "is not None:",
        tests="tests/kv/test_joins.py",
    ),
    bug(
        "C23e",
        "a snapshot has no tickets",
        "kv/snapshot_lines",
        "lease.deadline_ms, lease.ticket",
        "lease.deadline_ms",
        tests=_JOIN_MODEL,
    ),
    bug(
        "C23f",
        "the last write of a job leaves its lease running",
        "kv/keyspace",
        "        keyspace.end_leases(leases)\n",
        "        pass\n",
        tests=_JOIN_MODEL,
    ),
    bug(
        "C23g",
        "a job that has waited trusts the checkpoint that it read before the wait",
        "client/recipes/acquisition",
        "if not entry.was_empty:",
        "if False:",
        tests="tests/client/recipes/test_once.py",
    ),
    bug(
        "C23h",
        "a job writes its checkpoint after it has lost its lock",
        "client/recipes/acquisition",
        "transaction_document(_is_held(fence, lease), [put,",
        "transaction_document((), [put,",
        tests=_TICKETS,
    ),
    bug(
        "C23i",
        "a client that gives up during its join does not withdraw the join",
        "client/recipes/tickets",
        "        self._client.last_steps[self] = self._try_to_withdraw_all\n",
        "",
        tests=_TICKETS,
    ),
    bug(
        "C23j",
        "a forked child withdraws the join of its parent",
        "client/recipes/tickets",
        " and self._process_id == os.getpid()",
        "",
        tests=_TICKETS,
    ),
    bug(
        "C24a",
        "a restore misses the writes to keys that it has already copied",
        "kv/store",
        "self._restore.follow(self._keyspace, revision)",
        "pass",
        tests=_RESTORE_MODEL,
    ),
    bug(
        "C24b",
        "a restore brings back a lease that has ended since it was copied",
        "kv/restore",
        " or not self._drop_ended_leases(present):",
        ":",
        tests=_RESTORE_MODEL,
    ),
    bug(
        "C24c",
        "a key of the backup replaces a held lock",
        "kv/restore",
        "uploaded is None or lock_of(key, record.lease) is not None",
        "uploaded is None",
        tests=_RESTORES,
    ),
    bug(
        "C24d",
        "a restore sets a checkpoint back",
        "kv/restore",
        "is_as_far(key, record.value, uploaded.value)",
        "False",
        tests=_RESTORE_MODEL,
    ),
    bug(
        "C24e",
        "a restore finishes after the cluster has overtaken its revision",
        "kv/restore",
        "begin.revision > present.revision and ",
        "",
        tests=_RESTORE_MODEL,
    ),
    bug(
        "C24f",
        "the ids of leases and sessions do not jump",
        "kv/store",
        "        index += keyspace.origin.id_offset\n",
        "",
        tests=_RESTORE_MODEL,
    ),
    bug(
        "C24g",
        "a restore begins although another one has finished since its preview",
        "kv/store",
        "if begin.after_upload != self._keyspace.origin.upload:",
        "if False:",
        tests=_RESTORES,
    ),
    bug(
        "C24h",
        "a restore finishes without the last part of its upload",
        "kv/restore",
        "size_bytes != self.progress.received_bytes or ",
        "",
        tests=_RESTORES,
    ),
    bug(
        "C25a",
        "the sessions outlast the restore of another cluster's backup",
        "kv/store",
        "if restore.progress.begin.lineage:",
        "if False:",
        tests=_RESTORE_MODEL,
    ),
    bug(
        "C25b",
        "a lock key keeps its name and value",
        "kv/lost_locks",
        "if lock_of(key, old_id) is None:",
        "if True:",
        tests=_LOST_LOCKS,
    ),
    bug(
        "C25c",
        "a lease without keys survives",
        "kv/lost_locks",
        "if old.keys and not has_lock(old_id, old):",
        "if not has_lock(old_id, old):",
        tests=_LOST_LOCKS,
    ),
    bug(
        "C25d", "a restored directory has no gate", "kv/lost_locks", "    close_gate(keyspace, first_id)\n", "", tests=_LOST_LOCKS
    ),
    bug("C25e", "a join passes the gate", "kv/lost_locks", "command.join is not None or ", "", tests=_LOST_LOCKS),
    bug(
        "C25f",
        "a lease that has survived takes a lock at the gate",
        "kv/lost_locks",
        " or any(lock_of(put.key, put.lease) for put in puts)",
        "",
        tests=_LOST_LOCKS,
    ),
    bug(
        "C25g",
        "a holder in the running cluster no longer blocks its lock",
        "cli/backup/restore_plan",
        "                yield present, lease_id, lease, keys\n",
        "                pass\n",
        tests=_LOST_LOCKS,
    ),
)
