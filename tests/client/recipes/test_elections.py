"""An election has one leader among hraft and etcd clients, and a block writes only in its own term."""

import json
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest

from hraft import BlockingClient
from hraft.client.errors import LockLost, LockTimeout
from hraft.kv.commands import GrantLease, Put, RevokeLease, Set, Transaction
from tests.client.client_cases import ClientTestCase


class EtcdCandidateTests(ClientTestCase):
    def campaign_as_etcd(self, value=b"etcd"):
        lease = self.cluster.apply(GrantLease(9000)).lease
        self.cluster.apply(Transaction((), (Put(b"boss/%x" % lease, value, lease),)))
        return lease

    def add_other_keys(self, count):
        self.cluster.index += 1
        for number in range(count):
            self.cluster.apply(Set(b"boss/1-%d" % number, b""))

    def observe(self):
        """Return a list to which an observer appends the value of each leader."""
        values = []

        async def follow():
            async for leader in self.client.elect("boss").observe():
                values.append(leader and leader.value)

        self.begin(follow()).addErrback(lambda _: None)
        return values

    def test_a_candidate_waits_for_an_earlier_etcd_candidate(self):
        lease, election = self.campaign_as_etcd(), self.client.elect("boss")
        self.assertEqual("the lock 'boss' is held by etcd", str(self.fails(LockTimeout, election.campaign("python", 0))))
        campaigning = self.begin(election.campaign("python"))
        self.assertEqual(b"etcd", self.done(election.leader()).value)
        self.assertNoResult(campaigning)
        self.cluster.apply(RevokeLease(lease))
        self.assertEqual(self.successResultOf(campaigning), self.done(election.leader()).fence)

    def test_a_candidate_waits_for_an_etcd_client_that_waits_for_a_lock(self):
        """The list of holders does not show that client."""
        self.add_other_keys(120)
        self.done(self.client.lock("boss").acquire())
        self.campaign_as_etcd()
        self.fails(LockTimeout, self.client.elect("boss").campaign("python", 0))

    def test_an_observer_of_a_large_range_finds_each_waiting_etcd_candidate(self):
        self.add_other_keys(120)
        leases = [self.campaign_as_etcd(b"first"), self.campaign_as_etcd(b"second")]
        self.begin(self.client.elect("boss").campaign("third"))
        observed = self.observe()
        for lease in leases:
            self.cluster.apply(RevokeLease(lease))
        self.assertEqual([b"first", b"second", b"third"], observed)

    def churn(self, random):
        """Let both kinds of candidate come and go. The oldest one that is left must be the only leader."""
        queue, leaders, observed = {}, [None], self.observe()
        for number in range(30):
            value, chance = b"%d" % number, random.random()
            if chance < 0.3:
                queue[value] = self.campaign_as_etcd(value)
            elif chance < 0.6 or not queue:
                queue[value] = self.client.elect("boss")
                self.begin(queue[value].campaign(value)).addErrback(lambda failure: failure.trap(LockLost))
            else:
                leaving = queue.pop(random.choice([next(iter(queue)), random.choice(list(queue))]))
                if isinstance(leaving, int):
                    self.cluster.apply(RevokeLease(leaving))
                else:
                    self.done(leaving.resign())
            first = next(iter(queue), None)
            if first != leaders[-1]:
                leaders.append(first)
            for value, candidate in queue.items():
                if not isinstance(candidate, int):
                    self.assertEqual(value == first, candidate.is_leader)
            leader = self.done(self.client.elect("boss").leader())
            self.assertEqual(first, leader and leader.value)
            self.assertEqual(leaders, observed)
            listed = json.loads(self.done(self.client.ask("GET", "/v1/locks")).body)["locks"]
            expected = [(first.decode(), len(queue) - 1)] if queue else []
            self.assertEqual(expected, [(each["holder"]["description"], each["waiting_count"]) for each in listed])

    @pytest.mark.slow
    def test_all_clients_and_the_node_agree_on_the_leader(self):
        for seed in range(3):
            for others_count in (0, 20, 120):
                self.setUp()
                self.add_other_keys(others_count)
                self.churn(Random(seed))

    def test_a_user_who_can_read_only_the_keys_of_hraft_candidates(self):
        answer, refusal = self.cluster.answer, self.cluster.say(403, "forbidden", "not done")

        def refuse_etcd_range(received):
            is_refused = b"boss/1" in (received.body or b"") or received.query.get("start") == b"boss/1"
            return refusal(received).result if is_refused else answer(received)

        self.cluster.answer = refuse_etcd_range
        observed, election = self.observe(), self.client.elect("boss")
        self.done(election.campaign("python"))
        self.assertEqual(b"python", self.done(election.leader()).value)
        self.assertEqual([None, b"python"], observed)


class TermTests(ClientTestCase):
    def setUp(self):
        super().setUp()
        self.election = self.client.elect("boss", "me")
        self.earlier = self.done(self.election.__aenter__())
        self.done(self.election.__aexit__(None, None, None))

    def test_the_object_of_an_earlier_block_cannot_act_in_a_later_term(self):
        later = self.done(self.election.__aenter__())
        self.assertFalse(self.earlier.is_leader)
        self.assertRaises(LockLost, getattr, self.earlier, "fence")
        for call in (self.earlier.put("plan", "old"), self.earlier.txn([]), self.earlier.proclaim("old")):
            self.assertIn("earlier term", str(self.fails(LockLost, call)))
        with self.assertLogs("hraft", "WARNING"):
            self.done(self.earlier.resign())
        self.done(later.put("plan", "new"))
        self.done(self.election.proclaim("still me"))
        self.assertEqual(b"new", self.done(self.client.get("plan")).value)
        self.assertEqual(b"still me", self.done(self.earlier.leader()).value)

    def test_it_does_not_cancel_a_later_candidacy(self):
        self.done((other := self.new_client().elect("boss")).campaign("other"))
        entering = self.begin(self.election.__aenter__())
        self.done(self.earlier.resign())
        self.done(other.resign())
        self.assertTrue(self.successResultOf(entering).is_leader)

    def test_it_can_begin_a_term_itself(self):
        self.done(self.earlier.campaign("again"))
        self.done(self.earlier.put("plan", "second"))
        self.done(self.earlier.resign())
        self.assertIsNone(self.done(self.election.leader()))
        self.done(self.earlier.__aenter__())
        self.done(self.earlier.put("plan", "third"))

    def test_it_can_cancel_its_own_candidacy(self):
        self.done(self.new_client().elect("boss").campaign("other"))
        campaigning = self.begin(self.earlier.campaign("again"))
        self.done(self.earlier.resign())
        self.failureResultOf(campaigning, LockLost)


def lead_twice(url):
    with BlockingClient(url) as client:
        election = client.elect("boss", "me")
        with election as earlier:
            earlier.put("plan", "first")
        with election as later:
            later.put("plan", "second")
            with pytest.raises(LockLost):
                earlier.put("plan", "outdated")
            earlier.resign()
            assert election.is_leader
        return client.get("plan").text


@pytest.mark.slow
def test_a_blocking_election_binds_each_block_to_its_term(hraft_node):
    with ThreadPoolExecutor(1) as pool:  # This test runs in the reactor's thread, which must not block.
        assert "second" == pool.submit(lead_twice, hraft_node.url).result()
