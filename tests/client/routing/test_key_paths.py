"""What the test of an address costs, and responses that name another key."""

from dataclasses import replace

from hraft.client.errors import BadResponse, LoginNeeded, OutcomeUnknown
from hraft.kv.commands import Set
from tests.client.client_cases import ClientTestCase


class KeyPathTests(ClientTestCase):
    def rewrite(self, old, new):
        answer = self.cluster.answer
        self.cluster.answer = lambda received: answer(replace(received, path=received.path.replace(old, new)))

    def test_ordinary_keys_need_no_test(self):
        for key in ("a", "a/b.c", ".a/..b", "%00"):
            self.done(self.client.get(key))
        self.assertEqual(4, len(self.cluster.received))

    def test_a_node_is_tested_once_for_each_shape(self):
        for key in ("/a", "/b", "a//b", "a/./b", "./c"):
            self.done(self.client.get(key))
        self.assertEqual(5 + 2, len(self.cluster.received))

    def test_a_wrong_login_is_sent_once(self):
        self.cluster.faults.append(self.cluster.say(401, "unauthorized"))
        self.fails(LoginNeeded, self.client.get("/a"))
        self.assertEqual(1, len(self.cluster.received))

    def test_a_failed_test_proves_nothing(self):
        self.client = self.new_client(endpoints=self.cluster.nodes[:1])
        self.done(self.client.put("a/b", "1"))
        self.rewrite("//", "/")
        self.cluster.faults.extend([self.cluster.say(503, "joining"), self.cluster.lose_answer])
        self.assertEqual(0, self.done(self.client.delete("a//b"), 5).deleted_count)

    def test_a_write_in_a_batch_is_executed_once(self):
        self.done(self.client.put("a/b", "7"))
        self.rewrite("//", "/")
        self.cluster.faults.extend([self.cluster.passed, self.cluster.lose_answer])
        self.assertEqual(1, self.done(self.client.increment("a//b"), 5))

    def test_a_response_about_another_key_is_an_error(self):
        self.cluster.apply(Set(b"other", b"1"))
        self.rewrite("mine", "other")
        client = self.client
        for read in (client.get, client.ttl):
            self.assertIn("'mine' is about 'other'", str(self.fails(BadResponse, read("mine"))))
        self.fails(OutcomeUnknown, client.put("mine", "1"))
        self.fails(OutcomeUnknown, client.put("mine", "1", if_absent=True))
        self.fails(OutcomeUnknown, client.increment("mine"))
        self.fails(OutcomeUnknown, client.delete("mine", want_previous=True))

    def test_a_key_is_not_missing_because_another_one_is(self):
        self.rewrite("mine", "other")
        self.fails(BadResponse, self.client.get("mine"))
        self.fails(BadResponse, self.client.ttl("mine"))
        self.fails(OutcomeUnknown, self.client.delete("mine"))

    def test_missing_keys_whose_names_are_cut_or_escaped(self):
        for key in ("k" * 41, "k" * 39 + "\u20ac", "it's", "'\"", "a\\b", "a\n", b"\xff"):
            self.assertIsNone(self.done(self.client.get(key)))
