"""What test_services.py shares with its slow tests in tests/slow/edges/etcd."""

from __future__ import annotations

from twisted.internet.defer import fail
from twisted.internet.task import Clock

from hraft import errors
from hraft.etcd import messages as m
from hraft.etcd.gateway import EtcdApi
from hraft.etcd.grpc import GrpcServer
from hraft.etcd.service import EtcdService
from hraft.kv.commands import GrantLease, RevokeLease, encode_command
from hraft.web.guard import Guard, Hosts
from tests.support.grpc_cases import GrpcTestCase
from tests.support.web_doubles import FakeLeaseClock, FakeNode, SiteHarness, post

LOCK, UNLOCK, ELECTION = "/v3lockpb.Lock/Lock", "/v3lockpb.Lock/Unlock", "/v3electionpb.Election/"


class Node(FakeNode):
    """Tells its observers about each write, and can be without a majority."""

    has_majority = True

    def submit(self, command):
        if not self.has_majority:
            return fail(errors.NotLeader(None))
        answer = super().submit(command)
        self.change()
        return answer

    def confirm_read(self, *level):
        return super().confirm_read(*level) if self.has_majority else fail(errors.NotLeader(None))


class ServicesTestCase(GrpcTestCase):
    """A node with both doors, and leases 1001 to 1200."""

    def setUp(self):
        super().setUp()
        self.client.hang_up()
        self.node, self.clock = Node(is_fresh=True), Clock()
        self.service = service = EtcdService(self.node, FakeLeaseClock(self.node, clock=self.clock), self.logins)
        self.served = SiteHarness(
            node=self.node,
            clock=self.clock,
            guard=None if self.logins is None else Guard(Hosts(has_users=True), self.logins),
            extensions=lambda hub: [EtcdApi(service, hub)],
            http2=lambda api, hub: GrpcServer(api, service, hub),
        )
        self.client, self.store = self.served.connect(), self.node.state_machine
        for lease in range(1001, 1201):
            self.node.put_line(lease, encode_command(GrantLease(60, "web" if lease == 1200 else ""), self.node.feature_level))

    def open(self, method, **metadata):
        return super().open(method, **({":path": method} if method[0] == "/" else {}), **metadata)

    def begin(self, method, message, **metadata):
        number = self.open(method, **metadata)
        self.send(number, message, is_last=True)
        return number

    def lock(self, lease, name=b"l", **metadata):
        return self.begin(LOCK, m.LockRequest(name, lease), **metadata)

    def end(self, number):
        """The code and the text with which a call has ended, or None."""
        self.talk()
        return (self.ends[number]["grpc-status"], self.ends[number]["grpc-message"]) if number in self.ends else None

    def unlock(self, lease):
        self.call(UNLOCK, m.UnlockRequest(b"l/%x" % lease), m.HeaderResponse)

    def cancel(self, number):
        self.h2.reset_stream(number)
        self.talk()

    def queue(self):
        return [record.lease for _, record in sorted(self.store.range(b"l/", b"l0"), key=lambda pair: pair[1].create_revision)]

    def post(self, path, message):
        client = self.served.connect()
        client.send(post(m._encode(m.document_of(message)), path=f"/v3/{path}"))
        self.talk()
        return client


class LockCase(ServicesTestCase):
    def setUp(self):
        super().setUp()
        self.lock(1200, b"opens the session")
        self.node.change(RevokeLease(1200))
        self.node.asked.clear()


def get(key, end=b"", **more):
    return m.RequestOp(m.RangeRequest(key, end, **more))
