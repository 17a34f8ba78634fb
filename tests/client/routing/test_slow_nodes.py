"""A slow node keeps the attempts, connections and watches of a client, and a silent one loses them. Times are simulated."""

import asyncio
from contextlib import closing, suppress

import pytest
from msgspec.structs import replace

from hraft import Credentials, Unavailable
from hraft.client.drivers.interface import CONNECT_TIMEOUT, NoResponse, NotSent
from hraft.client.routing.probes import PROBE_PATH
from hraft.client.wire.messages import Response
from hraft.simulation.hosting.client_driver import SimulatedClient
from hraft.simulation.hosting.connections import PacketOutcome
from tests.support.simulated_fleet import Fleet, Program

pytestmark = pytest.mark.integration


class Scene:
    """One client, which begins with a follower, and the paths of its requests."""

    def __init__(self, fleet):
        self.fleet, self.paths = fleet, []
        self.driver = Program(fleet, "one", False, fleet.endpoints).driver
        self.client = SimulatedClient(self.driver, fleet.endpoints)
        self.node = next(node for node in fleet.world.up() if node is not fleet.world.leader())
        self.begin_with(self.node)
        send = self.driver.send

        def noting(request):
            self.paths.append("/" + request.url.split("/", 3)[3])
            return send(request)

        self.driver.send = noting

    def begin_with(self, node):
        self.client._caller.endpoints.prefer(f"http://{node.http_address}")

    def run(self, work):
        """Return how long a coroutine takes."""
        task, began_at = self.driver.loop.spawn(work), self.driver.seconds()
        while not task.done():
            self.fleet.world.run(0.05)
        task.result()
        return self.driver.seconds() - began_at

    def follow(self):
        self.mirror = self.client.mirror("quiet/")
        self.run(self.mirror.__aenter__())
        self.run(self.client.put("a", "0"))
        self.fleet.run(1)
        self.paths.clear()
        return self.driver.watches[0]


@pytest.fixture
def scene():
    with closing(Fleet(0)) as fleet:
        scene = Scene(fleet)
        yield scene
        scene.driver.loop.close()


def test_a_program_with_few_writes_needs_one_connection(scene):
    scene.begin_with(scene.fleet.world.leader())
    for _ in range(10):
        scene.run(scene.client.put("a", "1"))
        scene.fleet.run(2)
    assert scene.fleet.connections()["one"] == 1
    assert not any("redirect" in path for path in scene.paths)


def test_frequent_writes_go_to_the_leader(scene):
    for _ in range(10):
        scene.run(scene.client.put("a", "1"))
    assert scene.client._caller.last_url.endswith(scene.fleet.world.leader().http_address)


def test_a_member_that_is_not_running_is_checked(scene):
    world = scene.fleet.world
    next(node for node in world.up() if node not in (scene.node, world.leader())).crash()
    scene.fleet.run(3)
    scene.begin_with(world.leader())
    scene.run(scene.client.put("a", "1"))
    assert scene.paths.count("/livez") == 1


@pytest.mark.parametrize("seconds", [1.5, 3, 8])
def test_nothing_is_repeated_or_closed_while_all_nodes_are_slow(scene, seconds):
    watch = scene.follow()
    scene.fleet.routes.work_seconds = lambda node: seconds
    for _ in range(4):
        assert scene.run(scene.client.put("a", "1")) < seconds + 0.2
    assert scene.paths.count("/v1/kv/a") == 4
    assert scene.paths.count(PROBE_PATH) <= (1 if seconds < 5 else 6)
    assert not watch.is_closed


def test_calls_share_a_probe(scene):
    async def read():
        await asyncio.gather(*(scene.client.count("a") for _ in range(5)))

    scene.follow()
    scene.fleet.routes.work_seconds = lambda node: 2
    scene.run(read())
    assert scene.paths.count(PROBE_PATH) == 1


def test_the_only_slow_node_keeps_its_watch(scene):
    watch = scene.follow()
    scene.fleet.routes.work_seconds = lambda node: 1.5 * (node is scene.node)
    scene.run(scene.client.put("a", "1"))
    scene.fleet.run(10)
    assert not watch.is_closed


def test_a_silent_node_loses_calls_and_watches(scene):
    scene.follow()
    scene.node.pause()
    assert scene.run(scene.client.put("quiet/a", "1")) < 1.4
    scene.fleet.run(4)
    assert scene.mirror["a"].text == "1"


def test_a_newcomer_waits_as_long_as_full_nodes_ask(scene):
    for site in scene.fleet.servers.sites.values():
        site.connections_limit = 0
        scene.fleet.world.clock.callLater(8, setattr, site, "connections_limit", 100)
    assert scene.run(scene.client.get("a")) > 8
    assert len(scene.paths) <= 3 * 4 + 1


def test_clients_spread_their_renewals_and_their_second_nodes(scene):
    callers = [SimulatedClient(scene.driver, scene.fleet.endpoints)._caller for _ in range(60)]
    assert len({caller.endpoints.in_order() for caller in callers}) == 6
    assert {int(4 * caller.scope.child().phase) for caller in callers} == {0, 1, 2, 3}


def test_a_client_does_not_leave_a_slow_node_for_a_full_one(scene):
    scene.follow()
    for site in scene.fleet.servers.sites.values():
        site.connections_limit = 0
    scene.fleet.routes.work_seconds = lambda node: 3 * (node is scene.node)
    scene.run(scene.client.put("a", "1"))
    assert scene.paths.count("/v1/kv/a") == 1


def test_after_an_overload_a_client_still_gets_past_two_silent_nodes(scene):
    scene.follow()
    lease = []
    scene.run(_keep_lease(scene.client, lease))
    caller = scene.client._caller
    caller.probes.overloaded_until, last = float("inf"), caller.endpoints.in_order()[-1]
    scene.fleet.routes.work_seconds = lambda node: 0 if last.endswith(node.http_address) else 100
    scene.fleet.run(20)
    assert lease[0].is_held


def test_a_node_that_has_refused_a_probe_is_probed_again_when_it_is_back(scene):
    async def send_or_fail(request):
        if request.url.startswith(restarted) and not is_back:
            raise NotSent("connection refused")
        return await send(request)

    scene.run(_keep_lease(scene.client, leases := [], ttl_seconds=30))
    caller, is_back = scene.client._caller, False
    restarted = caller.endpoints.in_order()[1]
    send, scene.driver.send = scene.driver.send, send_or_fail
    scene.fleet.routes.work_seconds = lambda node: 0 if restarted.endswith(node.http_address) else 100
    while not any(probe.is_refused for probe in caller.probes._latest.values()):
        scene.fleet.world.run(0.05)
    is_back = True
    caller.probes.heard_at[restarted] = scene.driver.seconds()  # Another call of the program has got there.
    scene.fleet.world.run(6)
    assert caller.last_url == restarted
    assert leases[0].remaining_seconds > 20


def test_a_renewal_whose_connection_is_lost_stays_with_the_only_node_that_responds(scene):
    async def noting(request):
        if "keepalive" in request.url:
            renewals.append(request.url)
        return await send(request)

    scene.run(_keep_lease(scene.client, leases := [], ttl_seconds=9))
    scene.fleet.routes.work_seconds = lambda node: 0 if node is scene.node else 100
    scene.begin_with(scene.node)
    scene.run(scene.client.get("a"))
    renewals, send, scene.driver.send = [], scene.driver.send, noting
    for connection in scene.fleet.servers.connections:
        connection.is_forgotten = True
    scene.fleet.world.run(10)
    assert len(renewals) > 1
    assert [] == [url for url in renewals if scene.node.http_address not in url]
    assert leases[0].is_held


def test_a_renewal_leaves_a_node_that_responds_but_is_cut_off_from_the_others(scene):
    async def read_stale():
        while True:
            with suppress(Unavailable):
                await scene.client.get("a", level="stale")
            await asyncio.sleep(0.2)

    world = scene.fleet.world
    scene.run(_keep_lease(scene.client, leases := [], ttl_seconds=3))
    scene.begin_with(scene.node)
    scene.driver.loop.spawn(read_stale())
    world.run(0.8)
    world.network.isolate(scene.node.node_id, [node.node_id for node in world.up()])
    world.run(5)
    assert leases[0].is_held


async def _keep_lease(client, leases, ttl_seconds=15):
    leases.append((await client.lease(ttl_seconds)).start_keepalive())


def test_a_stranger_that_asks_for_a_login_does_not_stop_writes(scene):
    page = b"HTTP/1.1 401 Unauthorized\r\nContent-Type: text/html\r\nContent-Length: 0\r\n\r\n"
    scene.fleet.routes.proxy_response = lambda connection: page if connection.node is scene.node else None
    scene.client._caller.exchanger.credentials = Credentials.of_password("ann", "secret")
    assert scene.run(scene.client.put("a", "1")) < 1


def test_mirrors_that_lose_their_connections_do_not_connect_at_the_same_moment(scene):
    mirrors = [scene.client.mirror("quiet/") for _ in range(20)]
    for mirror in mirrors:
        scene.run(mirror.__aenter__())
    scene.fleet.run(20)
    for watch in scene.driver.watches:
        watch.close()
    counts = []
    for _ in range(8):
        scene.fleet.world.run(0.25)
        counts.append(sum(path.startswith("/v1/watch") for path in scene.paths) - 20 - sum(counts))
    assert sum(counts) == 20
    assert max(counts) <= 10


def test_a_renewal_stays_with_a_node_that_responds_but_has_no_time_for_a_new_connection(scene):
    async def stall_once(request):
        if request.url.endswith("/keepalive"):
            renewals.append(request.url)
            if len(renewals) == 1:
                await scene.client.get("a")
                raise NotSent(CONNECT_TIMEOUT, has_timed_out=True)
        return await send(request)

    renewals, send, scene.driver.send = [], scene.driver.send, stall_once
    scene.run(_keep_lease(scene.client, leases := []))
    scene.fleet.run(12)
    assert leases[0].is_held
    assert len(renewals) > 1 == len(set(renewals))


def test_a_renewal_leaves_a_silent_node_for_a_full_one(scene):
    scene.run(_keep_lease(scene.client, leases := [], ttl_seconds=4))
    for site in scene.fleet.servers.sites.values():
        site.connections_limit = 0
    scene.node.pause()
    scene.fleet.run(30)
    assert leases[0].is_held


def test_an_error_names_full_nodes_and_not_the_one_that_is_down(scene):
    for site in scene.fleet.servers.sites.values():
        site.connections_limit = 0
    last = scene.client._caller.endpoints.in_order()[-1]
    next(node for node in scene.fleet.world.up() if last.endswith(node.http_address)).crash()
    with pytest.raises(Unavailable, match="limit of 0 connections"):
        scene.run(scene.client.get("a"))


def test_clients_of_one_proxy_spread_over_the_members(scene):
    lists = [SimulatedClient(scene.driver, "proxy:80")._caller.endpoints for _ in range(60)]
    for endpoints in lists:
        endpoints.members_reported(scene.fleet.endpoints, "http://proxy:80")
    assert len({tuple(endpoints.members) for endpoints in lists}) == 6


def test_a_renewal_waits_for_the_connection_to_a_slow_node(scene):
    scene.begin_with(scene.fleet.world.leader())
    scene.run(_keep_lease(scene.client, leases := []))
    scene.fleet.routes.work_seconds = lambda node: 0.8
    for _ in range(12):
        scene.run(scene.client.get("a"))
        scene.fleet.run(1)
        while scene.client._caller.calls_in_progress:
            scene.fleet.world.run(0.1)
    assert leases[0].is_held
    assert scene.fleet.connections()["one"] == 1


@pytest.mark.parametrize("rest_seconds", [0, 4, 5, 6])
def test_a_holder_that_always_uses_its_connection_keeps_its_lock_on_slow_nodes(scene, rest_seconds):
    async def work():
        async with lock:
            await asyncio.sleep(rest_seconds)
            scene.fleet.routes.work_seconds = lambda node: 2.4
            for _ in range(25):
                await scene.client.get("a")
            assert lock.is_held

    scene.client._scope.phase = 0
    lock = scene.client.lock("busy", ttl_seconds=10)
    scene.run(work())


@pytest.mark.parametrize("count", [1, 3])
def test_the_time_of_a_lease_begins_with_its_own_request_and_not_with_the_session(scene, count):
    async def grant():
        remaining_seconds.append((await scene.client.lease(15)).remaining_seconds)

    async def grant_all():
        await asyncio.gather(*(grant() for _ in range(count)))

    remaining_seconds = []
    scene.fleet.routes.work_seconds = lambda node: 2
    scene.run(grant_all())
    assert 15 - 2 * count - 0.5 < min(remaining_seconds)
    assert 12.5 < max(remaining_seconds) <= 13


@pytest.mark.parametrize("seconds", [2.6, 10])
def test_a_batch_of_renewals_leaves_a_silent_node_for_a_full_one(scene, seconds):
    async def renew():
        lease = await scene.client.lease(60)
        await asyncio.gather(*(scene.client.renew(lease.id) for _ in range(12)))
        scene.paths.clear()
        for site in scene.fleet.servers.sites.values():
            site.connections_limit = 0
        scene.node.pause()
        await asyncio.gather(*(scene.client.renew(lease.id, seconds) for _ in range(12)))

    scene.run(renew())
    assert "/v1/batch" in scene.paths


def test_a_renewal_gets_the_connection_to_a_slow_node_before_other_work_in_the_background(scene):
    async def work():
        lease = await scene.client.lease(60)
        background = scene.client._scoped(scene.client._scope.child(is_background=True))
        scene.paths.clear()
        await asyncio.gather(scene.client.get("a"), background.get("b"), background.renew(lease.id))

    scene.begin_with(scene.fleet.world.leader())
    scene.fleet.routes.work_seconds = lambda node: 0.8
    scene.run(work())
    assert [path.rpartition("/")[2] for path in scene.paths] == ["a", "keepalive", "b"]
    assert scene.fleet.connections()["one"] == 1


def test_a_renewal_leaves_a_node_that_falls_silent_after_a_last_response(scene):
    scene.run(_keep_lease(scene.client, leases := [], ttl_seconds=4))
    for site in scene.fleet.servers.sites.values():
        site.connections_limit = 0
    scene.node.pause()
    while not scene.paths[-1].endswith("/keepalive"):
        scene.fleet.world.run(0.02)
    scene.client._caller.probes.heard_at[f"http://{scene.node.http_address}"] = scene.driver.seconds()
    scene.fleet.run(10)
    assert leases[0].is_held


@pytest.mark.parametrize("call", ["renewal", "read of a key", "read of a deleted key"])
@pytest.mark.parametrize("endpoints_count", [1, 3])
@pytest.mark.parametrize("has_heard", [False, True])
@pytest.mark.parametrize("lost_probe_share", [None, -0.1, 0.2])
def test_a_call_for_a_lease_that_is_lost_on_busy_nodes_is_repeated_in_time(
    scene, call, endpoints_count, has_heard, lost_probe_share
):
    """The first quarter of its time loses all responses, also that to the probe of another call."""

    async def make_call(seconds):
        client = SimulatedClient(scene.driver, scene.fleet.endpoints[:endpoints_count])
        lease, probes = await client.lease(60), client._caller.probes
        await client.put("held", "yes")
        probes.overloaded_until, urls = float("inf"), probes.endpoints.in_order()
        probes.check_members = lambda *_, **__: None  # As behind a balancer.
        routes.fate = lambda connection, is_response: PacketOutcome.FORGET if is_response else PacketOutcome.ARRIVE
        later(1 + seconds / 4, delattr, routes, "fate")
        if lost_probe_share is not None:
            for url in urls:
                later(1 + seconds * lost_probe_share, probes.probe, url, scene.driver.seconds(), [], True)
        await asyncio.sleep(1)
        if has_heard:
            probes.heard_at[urls[0]] = scene.driver.seconds() + 0.01
        try:
            if call == "renewal":
                await client._scoped(client._scope.child(is_background=True)).renew(lease.id, seconds)
            else:
                background = client._scoped(client._scope.child(is_background=True, within_seconds=seconds))
                pair = await background.get("held" if call == "read of a key" else "deleted")
                assert (pair is not None) == (call == "read of a key")
        except Unavailable:
            failed.append(seconds)

    failed, routes, later = [], scene.fleet.routes, scene.driver.loop.call_later
    routes.work_seconds = lambda node: 0.8
    for tenths in range(40, 101, 5):
        scene.run(make_call(tenths / 10))
    assert failed == []


@pytest.mark.parametrize(
    ("seconds", "renewal_seconds", "probe_seconds", "is_copy_refused"),
    [(10, 8, 2, False), (10, 8, 2, True), (10, 9.5, 1.5, False), (3.3, 2.3, 0.4, False), (3.3, 2.6, 0.7, False)],
)
def test_a_slow_renewal_is_not_given_up_for_a_late_retry(scene, seconds, renewal_seconds, probe_seconds, is_copy_refused):
    def refuse_copy(connection):
        if is_copy_refused and len(scene.paths) == 3:
            return b"HTTP/1.1 503 Unavailable\r\nContent-Length: 0\r\n\r\n"
        return None

    async def renew():
        lease = await client.lease(60)
        scene.paths.clear()
        client._caller.probes.overloaded_until, routes.proxy_response = float("inf"), refuse_copy
        routes.work_seconds = lambda node: probe_seconds if scene.paths[-1] == PROBE_PATH else renewal_seconds
        await client._scoped(client._scope.child(is_background=True)).renew(lease.id, seconds)

    client, routes = scene.client, scene.fleet.routes
    scene.run(renew())
    assert [path.rpartition("/")[2] for path in scene.paths] == ["keepalive", "quorum", "keepalive"]


@pytest.mark.parametrize("lists_one", [False, True])
def test_after_a_hedge_has_won_renewals_and_watches_leave_the_silent_node(scene, lists_one):
    if lists_one:  # Without a watch, which would lead the renewals away, too.
        scene.client = SimulatedClient(scene.driver, scene.node.http_address)
    else:
        scene.follow()
    scene.run(_keep_lease(scene.client, leases := [], ttl_seconds=600))
    background = scene.client._scoped(scene.client._scope.child(is_background=True))
    scene.client._caller.probes.overloaded_until = float("inf")
    scene.fleet.routes.work_seconds = lambda node: 0.6
    scene.node.pause()
    scene.run(background.renew(leases[0].id, 5.5 if lists_one else 4.5))
    assert scene.run(background.renew(leases[0].id, 4.5)) < 1
    assert lists_one or scene.driver.watches[0].is_closed


def test_the_hedge_of_a_read_does_not_get_another_key_from_a_proxy_that_tidies_paths(scene):
    def send_through_proxies(request):
        if not request.url.startswith(direct_url):
            request = replace(request, url=request.url.replace("/v1/kv//", "/v1/kv/"))
        return send(request)

    async def read():
        pairs.append(await scene.client._scoped(scene.client._scope.child(is_background=True, within_seconds=4.5)).get(key))

    key, pairs, direct_url, send = "/büro/01", [], f"http://{scene.node.http_address}", scene.driver.send
    scene.run(scene.client.put(key, "held"))
    scene.driver.send = send_through_proxies
    scene.client._caller.probes.overloaded_until = float("inf")
    scene.fleet.routes.work_seconds = lambda node: 0.6 if scene.paths[-1] == PROBE_PATH else 0.1
    scene.node.pause()
    scene.run(read())
    assert pairs[0].text == "held"


@pytest.mark.parametrize("has_response", [False, True])
def test_a_hedge_counts_if_the_first_attempt_fails_before_its_response(scene, has_response):
    async def fail_first(url, request, *rest):
        if is_first := not scene.paths:
            scene.driver.loop.call_later(3.8, scene.node.crash)
        try:
            return await exchange(url, request, *rest)
        except NoResponse:
            if is_first and has_response:
                return Response(url, 504, {})
            raise

    scene.run(_keep_lease(scene.client, leases := [], ttl_seconds=600))
    exchange, scene.client._caller.exchanger.send = scene.client._caller.exchanger.send, fail_first
    scene.fleet.routes.work_seconds = lambda node: 1.3
    scene.node.pause()
    scene.paths.clear()
    scene.run(scene.client._scoped(scene.client._scope.child(is_background=True)).renew(leases[0].id, 4.7))
    assert [path.rpartition("/")[2] for path in scene.paths].count("keepalive") == 2
