"""The errors of semaphores and jobs describe the real situation, and give safe advice."""

from hraft.client.errors import Forbidden, LockTimeout, Refused
from tests.client.client_cases import ClientTestCase


class MessageTests(ClientTestCase):
    def test_a_full_semaphore_counts_its_holders(self):
        for description in "AB":
            self.done(self.new_client().lock("pool", limit=2, description=description).acquire())
        self.begin(self.new_client().lock("pool", limit=2).acquire())
        lock, told = self.client.lock("pool", limit=2), []
        lock._contender.tell = told.append
        self.assertRegex(str(self.fails(LockTimeout, lock.acquire(2), 3)), "is held by 2 clients, first by .*: A ")
        self.assertRegex(told[0], "is held by 2 clients, first by .*: A ")

    def test_another_limit_gets_no_advice_that_overbooks_the_pool(self):
        self.done(self.new_client().lock("pool", limit=2).acquire())
        message = str(self.fails(Refused, self.client.lock("pool", limit=3).acquire()))
        self.assertNotIn("another name", message)
        self.assertIn("first stop the clients with the old limit", message)

    def test_a_forbidden_job_asks_for_write_access(self):
        self.cluster.faults.append(self.cluster.say(403, "forbidden", "not done"))
        error = self.fails(Forbidden, self.client.once("mail", "1").__aenter__())
        self.assertIn("the job 'mail' needs write access", str(error))
