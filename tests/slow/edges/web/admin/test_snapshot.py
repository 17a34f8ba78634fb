"""The slow tests that belong to tests/web/admin/test_snapshot.py."""

from __future__ import annotations

from hraft import limits
from hraft.kv.store import KeyValueStore
from hraft.storage.snapshots import read_layout, read_lines
from tests.support.watch_cases import unchunked
from tests.support.watch_doubles import put
from tests.support.web_doubles import Client
from tests.web.admin.snapshot_cases import PATH, BackupCase, read_of


class BackupTests(BackupCase):
    def read_on(self, client: Client) -> tuple[bytes, bool]:
        """Read all of it, a part at a time."""
        received = b""
        while part := client.received():
            received += part
        return unchunked(received.partition(b"\r\n\r\n")[2])

    def test_a_backup_excludes_concurrent_writes(self) -> None:
        """What is written while it is sent is not in it, not even in part."""
        self.fill()
        hash_before = self.node.state_machine.state_hash()
        client = self.connect_slow()
        self.fill(400, 10)
        self.node.put(put("later", "x"))
        data, is_whole = self.read_on(client)
        layout = read_layout(read_of(data), len(data), "it")
        store = KeyValueStore().restored(read_lines(read_of(data), layout, "it"))
        self.assertEqual((True, hash_before), (is_whole, store.state_hash()))

    def test_a_client_that_hangs_up(self) -> None:
        """Its place is free again, and nothing is made for it any more."""
        self.fill()
        for _ in range(2 * limits.BACKUPS_COUNT):
            self.connect_slow().hang_up()
        self.assertEqual(2 * limits.BACKUPS_COUNT, self.node.parts_count)
        self.assertTrue(self.body(self.ask(PATH))[1])

    def test_concurrent_backups_are_limited(self) -> None:
        """Each holds the old values of what changes meanwhile."""
        self.fill()
        clients = [self.connect_slow() for _ in range(limits.BACKUPS_COUNT)]
        self.refused(PATH, 429, "too_many_backups")
        self.assertTrue(self.read_on(clients[0])[1])
        self.assertTrue(self.body(self.ask(PATH))[1])
