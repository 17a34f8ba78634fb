"""Finds out whether a cluster comes from a restore or a recovery, and whether it has been used since."""

from __future__ import annotations

from hraft.errors import BadCommand
from hraft.kv.commands import AdvanceTime, ExpireLeases, decode_command
from hraft.kv.store import KeyValueStore
from hraft.node import NodeService
from hraft.storage.storage import PAST_TIME_INDEX


class RestoredCluster:
    """A restored cluster is in use once a client has written to it, or another node has joined it.

    The answer comes from the log, and not from a flag of its own. A write is in the log before it is acknowledged, so the answer
    is right after any crash, and also if an earlier release has run the node meanwhile. In case of doubt, a cluster is in use,
    because then no node discards it.
    """

    def __init__(self, node: NodeService, restored_index: int | None, has_directory: bool) -> None:
        """`restored_index` is the last entry that the restore has written, or None if this node was not restored."""
        self._node = node
        self._has_record = restored_index is not None
        self._has_directory = has_directory
        #: No client has written anything up to this entry. None if the cluster is in use.
        self._unused_index = restored_index

    def is_restored(self) -> bool:
        """Return whether the cluster comes from a restore or a recovery. The operator is told that, but no decision uses it."""
        # Only the restored node has the record. The other members have its log indexes, which were taken from the clock. A
        # cluster without data directories starts with such indexes, too.
        return self._has_record or (self._has_directory and self._node.status().last.index > PAST_TIME_INDEX)

    def is_used(self) -> bool:
        """Return False only for a restored cluster that has neither a client's write nor another member."""
        if self._unused_index is None:
            return True
        status = self._node.status()
        has_other_members = len(status.configuration.members) > 1 or bool(status.configuration.removed)
        commands = self._node._commands_after(self._unused_index)
        if has_other_members or commands is None or any(map(self._is_from_client, commands)):
            self._unused_index = None
            return True
        self._unused_index = status.last.index
        return False

    def _is_from_client(self, command: bytes) -> bool:
        """Return False for the commands that a leader writes by itself, to expire the leases and keys of the backup."""
        if not isinstance(self._node.state_machine, KeyValueStore):
            return True
        try:
            return not isinstance(decode_command(command), AdvanceTime | ExpireLeases)
        except BadCommand:
            return True
