"""What test_capacity.py shares with its slow tests in tests/slow/node."""

from __future__ import annotations

from operator import attrgetter

from hraft.kv.commands import frees_room
from hraft.kv.growth import may_grow, most_growth_bytes
from hraft.node.interface import BackgroundChecks, Quota
from hraft.storage.files import DiskUse
from tests.support.node_clusters import Cluster, set_command


class Disks(Cluster):
    """Voters whose disks are full while their names are in `full`. node0 leads."""

    def __init__(self, voters_count=3):
        super().__init__()
        self.full = set()
        self.bootstrap(voters_count)

    def member(self, node_id):
        def disk_use():
            return DiskUse(1 if node_id in self.full else 1000)

        return super().member(
            node_id, precautions=BackgroundChecks(disk_reserve_bytes=100, disk_use=disk_use, frees_room=frees_room)
        )

    def fill(self, *names):
        self.full = set(names)
        self.run(3.0)


def errors_of(cluster, command=None):
    """Return the type of the error at each running node."""
    command = command or set_command("a", "1")
    return {type(cluster.wait_for(member.service.submit(command)).error) for member in cluster.running()}


ACCEPTED = {type(None)}


#: With its key, it adds a little more than 10,000 bytes to the size.
VALUE = "x" * 9_750


def with_quota(values_count):
    """The precautions of a node that is full with so many values. None is a node of a release without a quota."""
    return BackgroundChecks(
        quota=values_count and Quota(values_count * 10_000, attrgetter("size_bytes"), most_growth_bytes, may_grow)
    )


class Quotas(Cluster):
    """A voter for each quota. node0 leads."""

    def __init__(self, *values_counts):
        super().__init__()
        self.values_counts = values_counts
        self.bootstrap(len(values_counts))

    def member(self, node_id):
        return super().member(node_id, precautions=with_quota(self.values_counts[int(node_id[-1])]))

    def fill(self):
        """Write new keys until one is rejected, but at most 50. Return the number of all keys."""
        store = self.the_leader().service.state_machine
        while store.count() < 50 and self.write(f"k{store.count()}", VALUE).error is None:
            pass
        return store.count()

    def own_alarms(self):
        return [[alarm.kind for alarm in member.service.alarms.own] for member in self.running()]
