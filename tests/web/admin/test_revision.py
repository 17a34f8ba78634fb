"""POST /v1/revision."""

from hraft.kv.commands import Set
from tests.support.web_doubles import WireTestCase


class RevisionTests(WireTestCase):
    def test_revision_only_rises(self) -> None:
        """Keys stay, and the history starts again, also in a snapshot. A lower revision changes nothing."""
        self.node.put(Set(b"a", b"1"))
        self.assertEqual({"revision": 100}, self.answered(200, "POST", "/v1/revision?at_least=100"))
        self.node.put(Set(b"b", b"1"))
        self.assertEqual({"revision": 101}, self.answered(200, "POST", "/v1/revision?at_least=50"))
        self.refused(410, "compacted", "GET", "/v1/kv/a?revision=99")
        self.assertEqual("1", self.answered(200, "GET", "/v1/kv/a?revision=100")["value"])
        restored = self.node.state_machine.restored(self.node.state_machine.snapshot())
        self.assertEqual((101, 100), (restored.revision, restored.oldest_revision))

    def test_revision_stays_exact_in_json(self) -> None:
        """Readers of JSON round numbers above 2**53."""
        for query in ("", "?at_least=0", f"?at_least={2**52 + 1}"):
            self.refused(400, "bad_request", "POST", f"/v1/revision{query}")
        self.assertEqual({"revision": 2**52}, self.answered(200, "POST", f"/v1/revision?at_least={2**52}"))
