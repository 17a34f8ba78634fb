"""What the clients log under "hraft"."""

import subprocess
import sys

from twisted.internet.defer import succeed

from hraft.kv.commands import RevokeLease
from tests.client.client_cases import ClientTestCase, client_on
from tests.support.fake_cluster import Response


class EventLogTests(ClientTestCase):
    """Each line names the nodes, the lock or the revision. Nothing is logged for each request."""

    def test_an_outage(self) -> None:
        """While no node responds, one line a minute has the reasons of all nodes. Another one tells when it is over."""
        self.done(self.client.put("a", "1"))
        self.cluster.down.update(self.cluster.nodes)
        with self.assertLogs("hraft", "INFO") as caught:
            reading = [self.begin(self.client.get("a")) for _ in range(5)]
            self.cluster.advance(2)
            self.cluster.down.clear()
            self.cluster.advance(2)
            for each in reading:
                self.successResultOf(each)
        self.assertEqual(2, len(caught.output))
        for node in self.cluster.nodes:
            self.assertIn(f"{node}: ", caught.output[0])
        self.assertTrue(caught.output[0].startswith("WARNING:hraft:no node serves requests: "))
        self.assertTrue(caught.output[1].startswith("INFO:hraft:nodes serve requests again after "))

    def test_another_leader(self) -> None:
        """The line has both addresses. Finding the first leader is no event."""
        with self.assertNoLogs("hraft"):
            self.done(self.client.put("a", "1"))
        self.cluster.leader = 2
        with self.assertLogs("hraft", "INFO") as caught:
            for number in range(3):
                self.done(self.client.put("a", str(number)))
        self.assertEqual(["INFO:hraft:the leader has changed from http://node0:11000 to http://node2:11000"], caught.output)

    def test_a_redirect_to_the_same_address_is_no_outage(self) -> None:
        """Behind a balancer, most new clients get one."""
        [balancer, *_] = self.cluster.nodes
        client = client_on(self.cluster, [balancer])
        self.done(client.put("a", "0"))
        self.cluster.faults.append(lambda received: succeed(Response(307, {}, {"Location": f"{balancer}{received.path}"})))
        with self.assertNoLogs("hraft"):
            self.done(client.put("a", "1"), 1)

    def test_a_resumed_watch(self) -> None:
        """Of many watches that continue at another node, one is logged."""
        watches = [self.client.watch("a") for _ in range(9)]
        for watch in watches:
            self.done(watch.__aenter__())
        with self.assertLogs("hraft", "INFO") as caught:
            following = [self.begin(watch.__anext__()) for watch in watches]
            self.cluster.kill(0)
            self.cluster.leader = 1
            self.done(self.client.put("a", "1"), 2)
            for each in following:
                self.successResultOf(each)
        [line] = [line for line in caught.output if "a watch" in line]
        self.assertIn("lost its connection to http://node0:11000, and continues after revision 0 at http://node1:11000", line)
        for watch in watches:
            watch.close()

    def test_a_lost_lock(self) -> None:
        """Releasing a lock is no event. Losing it is a warning with its name."""
        lock = self.client.lock("jobs/nightly")
        with self.assertNoLogs("hraft"):
            self.done(lock.acquire())
            self.done(lock.release())
        self.done(lock.acquire())
        self.cluster.apply(RevokeLease(lock.lease.id))
        with self.assertLogs("hraft") as caught:
            self.cluster.advance(10)
        self.assertEqual(
            ["WARNING:hraft:lost the lock 'jobs/nightly': its lease has ended, or its key was deleted"], caught.output
        )


def test_without_a_configuration_of_logging() -> None:
    """Warnings are on stderr, as those of other libraries."""
    script = "import logging; from hraft.client.routing.event_log import EventLog; log = EventLog(lambda: 0.0); "
    script += "log.write('info', 'no'); log.write('warning', '%s nodes', 3); log.is_enabled = False; log.write('warning', 'no')"
    ended = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert ("", "3 nodes\n") == (ended.stdout, ended.stderr)
