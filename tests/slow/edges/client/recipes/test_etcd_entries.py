"""The slow tests that belong to tests/client/recipes/test_etcd_entries.py."""

from __future__ import annotations

import json
from random import Random

from hraft.client.errors import LockLost
from hraft.kv.commands import RevokeLease
from tests.client.recipes.etcd_entries_cases import EtcdCase


class EtcdTests(EtcdCase):
    def _churn(self, random, limit):
        queue = []
        for _ in range(25):
            if (chance := random.random()) < 0.25:
                queue.append(self.join_as_etcd())
            elif chance < 0.6 or not queue:
                queue.append(self.client.lock("jobs", limit=limit, description="python"))
                self.begin(queue[-1].acquire()).addErrback(lambda failure: failure.trap(LockLost))
            elif isinstance(left := queue.pop(random.choice((0, random.randrange(len(queue))))), int):
                self.cluster.apply(RevokeLease(left))
            else:
                self.done(left.release())
            listed = json.loads(self.done(self.client.ask("GET", "/v1/locks")).body)["locks"]
            held = [each.fence.revision for each in queue if not isinstance(each, int) and each.is_held]
            self.assertEqual([each["fence"] for each in listed if "lock-" in each["key"]], held)
            holder = self.done(self.client.lock("jobs").holder())
            self.assertEqual(listed[0]["holder"]["description"] if listed else None, holder and holder.description)

    def test_the_holders_are_those_that_the_nodes_list(self):
        for limit in (1, 2, 5):
            for others_count in (0, 20, 120):
                self.setUp()
                self.add_other_keys(others_count)
                self._churn(Random(limit + others_count), limit)
