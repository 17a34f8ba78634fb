"""The storage for `limits`, with a real node. The library's own storage in memory is the model of the sliding window."""

import asyncio
import gc
import inspect
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from importlib.util import find_spec
from random import Random
from types import SimpleNamespace

import pytest

from hraft import BlockingClient, Credentials, HraftError, Put, Refused, Unavailable
from hraft.contrib.outages import CircuitBreaker
from tests.support import certificates
from tests.support.ports import free_ports
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.support.requirements import require

require("limits", find_spec("limits"), 'pip install -e ".[limits]"')

import limits  # noqa: E402
from limits.errors import ConfigurationError, StorageError  # noqa: E402
from limits.storage import storage_from_string  # noqa: E402

import hraft.contrib.limits as adapter  # noqa: E402

pytestmark = [pytest.mark.edge, pytest.mark.usefixtures("may_block")]

FIXED, SLIDING = STRATEGIES = ("fixed-window", "sliding-window-counter")
THREE = limits.parse("3/hour")


class Door:
    """The blocking or the asynchronous half of the library."""

    def __init__(self, scheme):
        self.scheme = scheme
        self.storages = []
        self.loop = asyncio.new_event_loop()
        self.strategies = (limits.aio if "async" in scheme else limits).strategies.STRATEGIES

    def storage(self, rest="", **options):
        made = storage_from_string(f"{self.scheme}://{rest}", **{"deadline_seconds": PATIENCE_SECONDS, **options})
        self.storages.append(made)
        return made

    def limiter(self, strategy, *arguments, **options):
        return self.strategies[strategy](self.storage(*arguments, **options))

    def done(self, result):
        if not inspect.isawaitable(result):
            return result
        with ThreadPoolExecutor(1) as thread:  # The reactor of the tests may be an event loop, too.
            return thread.submit(self.loop.run_until_complete, result).result()

    def at_once(self, call, count):
        async def gather():
            return await asyncio.gather(*(call() for _ in range(count)))

        if "async" in self.scheme:
            return self.done(gather())
        with ThreadPoolExecutor(count) as threads:
            return list(threads.map(lambda _: call(), range(count)))


@pytest.fixture(params=["hraft", "async+hraft"])
def door(request):
    made = Door(request.param)
    yield made
    for storage in made.storages:  # A probe must not reach a later test that gets the same port.
        storage._breaker.outage = None
    made.done(made.loop.shutdown_asyncgens())
    made.loop.close()


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """The wall clock of the library and the adapter, at the beginning of an hour."""
    made = SimpleNamespace(seconds=1_800_000_000.0)
    made.time = lambda: made.seconds
    for module in (limits.storage.memory, limits.strategies, limits.aio.strategies):
        monkeypatch.setattr(module, "time", made)
    monkeypatch.setattr(adapter._Counters, "_wall_seconds", staticmethod(made.time))
    return made


@pytest.fixture
def client(hraft_node):
    with BlockingClient() as made:
        yield made


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_a_crowd_gets_exactly_the_limit(door, client, strategy):
    limiter = door.limiter(strategy)
    assert 40 == sum(door.at_once(lambda: limiter.hit(limits.parse("40/hour"), "ann"), 100))


def test_the_sliding_window_decides_as_the_librarys_own_storage(door, client, clock):
    chance, item = Random(1), limits.parse("12/hour")
    ours, model = door.limiter(SLIDING), limits.strategies.SlidingWindowCounterRateLimiter(limits.storage.MemoryStorage())
    decisions = set()
    for step in range(250):
        clock.seconds += chance.choice([0, 0, 7.3, 61.7, 307.1, 1103.9, 9001.3 * (step % 9 == 0)])
        user, cost = chance.choice("aab"), chance.choice([1, 1, 2, 5, 13])
        if step % 50 == 49:
            model.clear(item, user)
            door.done(ours.clear(item, user))
        assert model.test(item, user, cost=cost) == door.done(ours.test(item, user, cost=cost))
        decisions.add(is_admitted := model.hit(item, user, cost=cost))
        assert is_admitted == door.done(ours.hit(item, user, cost=cost))
        expected, stats = model.get_window_stats(item, user), door.done(ours.get_window_stats(item, user))
        assert expected.remaining == stats.remaining
        assert expected.reset_time == pytest.approx(stats.reset_time, abs=0.01)
    assert {True, False} == decisions


def test_a_fixed_window_ends_by_the_time_of_the_cluster(door, client):
    limiter, item = door.limiter(FIXED), limits.parse("1/second")
    assert door.done(limiter.hit(item, "ann"))
    wait_until(lambda: client.count("LIMITS:") == 0, "the counter expires")
    assert door.done(limiter.hit(item, "ann"))


def test_a_fixed_window_reports_what_remains_until_it_is_cleared(door, client, clock):
    limiter = door.limiter(FIXED)
    door.done(limiter.hit(THREE, "ann", cost=2))
    stats = door.done(limiter.get_window_stats(THREE, "ann"))
    assert 1 == stats.remaining
    assert 3600 - PATIENCE_SECONDS < stats.reset_time - clock.seconds <= 3600
    door.done(limiter.clear(THREE, "ann"))
    assert (clock.seconds, 3) == door.done(limiter.get_window_stats(THREE, "ann"))


@pytest.mark.parametrize(("strategy", "writes_count"), [(FIXED, 10), (SLIDING, 3)])
def test_a_hit_is_at_most_one_request_that_writes(door, client, strategy, writes_count, monkeypatch):
    limiter = door.limiter(strategy)
    caller = getattr(limiter.storage._client, "_wrapped", limiter.storage._client)._caller
    door.done(limiter.hit(THREE, "opens the session"))
    methods, call = [], caller.call
    monkeypatch.setattr(caller, "call", lambda sent, *more, **named: methods.append(sent.method) or call(sent, *more, **named))
    for _ in range(10):
        door.done(limiter.hit(THREE, "ann"))
    assert ["POST"] * writes_count == [method for method in methods if method != "GET"]


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_each_identifier_has_its_own_counter_with_a_printable_key(door, client, strategy):
    long = "é" * 100_000
    names = ["", "..", "a/../b", "a b?c&d", "a\n", "a%0A", "\0", "\udcff", "\u202e", "\N{PILE OF POO}" * 170, long, f"{long}x"]
    limiter, item = door.limiter(strategy, key_prefix="p" * 200), limits.parse("1/hour")
    assert all(door.done(limiter.hit(item, name)) for name in names)
    assert not any(door.done(limiter.hit(item, name)) for name in names)
    assert [True] * len(names) == [pair.key.decode().isprintable() for pair in client.items("p")]


@pytest.mark.parametrize("strategy", STRATEGIES)
@pytest.mark.parametrize("text", ["2/year", "2 per 100 years"])
def test_a_window_can_be_longer_than_a_time_to_live(door, client, strategy, text):
    limiter = door.limiter(strategy)
    assert [True, True, False] == [door.done(limiter.hit(limits.parse(text), "ann")) for _ in range(3)]


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_a_limit_can_have_more_digits_than_a_counter(door, client, strategy):
    limiter = door.limiter(strategy)
    assert all(door.done(limiter.hit(limits.RateLimitItemPerHour(9 * 10**18), "ann")) for _ in range(3))


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_each_counter_expires(door, client, strategy):
    door.done(door.limiter(strategy).hit(THREE, "ann"))
    [pair] = client.items("LIMITS:")
    assert 3600 - PATIENCE_SECONDS < client.ttl(pair.key) - 3600 * (strategy == SLIDING) <= 3600


def test_reset_deletes_more_keys_than_one_request_can_and_only_its_own(door, client):
    others = [b"LIMITS", b"LIMITS2:a", b"LIMITS;", b"limits/a"]
    client.txn(then=[Put(key, "1") for key in others])
    for hundred in range(52):
        client.txn(then=[Put(f"LIMITS:{hundred}/{number}", "1") for number in range(100)])
    storage = door.storage()
    assert 5200 == door.done(storage.reset())
    assert others == [pair.key for pair in client.items("")]
    assert 0 == door.done(storage.reset())


def test_the_moving_window_gets_the_librarys_error(door):
    with pytest.raises(NotImplementedError, match="MovingWindowRateLimiting is not implemented"):
        door.limiter("moving-window")


@pytest.mark.parametrize("strategy", STRATEGIES)
@pytest.mark.parametrize(("is_wrapped", "kind"), [(False, HraftError), (True, StorageError)])
def test_errors_arrive_as_the_library_expects(door, strategy, is_wrapped, kind):
    limiter = door.limiter(strategy, f"localhost:{free_ports(1)[0]}", deadline_seconds="0.05", wrap_exceptions=is_wrapped)
    with pytest.raises(kind):
        door.done(limiter.hit(THREE, "ann"))
    assert door.done(limiter.storage.check()) is False


def storage_in_outage(door):
    storage = door.storage(f"localhost:{free_ports(1)[0]}", deadline_seconds=0.05)
    with pytest.raises(Unavailable):
        door.done(storage.incr("a", 60))
    return storage


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_in_an_outage_no_call_of_a_limiter_uses_the_client(door, strategy):
    storage = storage_in_outage(door)
    storage._client = None
    limiter = door.strategies[strategy](storage)
    for call in (limiter.hit, limiter.test, limiter.get_window_stats, limiter.clear):
        with pytest.raises(Unavailable, match=r"until the cluster responds again.*localhost"):
            door.done(call(THREE, "ann"))
    assert door.done(storage.check()) is False


@pytest.mark.parametrize(("code", "is_outage"), [("split_brain", True), ("not_a_number", False)])
def test_a_cluster_with_older_data_is_an_outage(code, is_outage):
    """The client only raises this refusal after some seconds of retries."""

    def refuse():
        raise Refused("a reason", code)

    breaker = CircuitBreaker(refuse)
    with pytest.raises(Refused), breaker.calling():
        refuse()
    assert is_outage == (breaker.outage is not None and breaker.outage.is_lasting())


@pytest.mark.parametrize("end", ["closed", "collected"])
def test_the_probes_end_with_their_storage(door, end):
    outage = storage_in_outage(door)._breaker.outage
    if end == "closed":
        door.done(door.storages[0]._client.close())
    else:
        door.storages.clear()
        gc.collect()
    outage.join(PATIENCE_SECONDS)
    assert not outage.is_alive()


def test_a_probe_is_an_entry_of_the_log_that_changes_nothing(cluster):
    [node] = cluster.start(1)
    with BlockingClient(node.http_address) as client:
        client.put("LIMITS:a", "1")
        page, index = client.get_many(""), node.status()["commit_index"]
        adapter._probe(client, "LIMITS:")
        assert page == client.get_many("")
        assert index < node.status()["commit_index"]


def test_a_refusal_is_logged_once_because_a_fallback_would_hide_it(door, client, caplog):
    client.put("LIMITS:a", "no number")
    storage = door.storage()
    for _ in range(2):
        with pytest.raises(HraftError):
            door.done(storage.incr("a", 60))
    assert 1 == caplog.text.count("the cluster rejected a request for a rate limit counter")


def test_check_succeeds_with_a_node(door, client):
    assert door.done(door.storage().check()) is True


def test_the_blocking_storage_works_in_an_event_loop(client):
    async def hit():
        return limits.strategies.FixedWindowRateLimiter(storage).hit(THREE, "ann")

    storage = storage_from_string("hraft://", deadline_seconds=PATIENCE_SECONDS)
    with ThreadPoolExecutor(1) as thread:
        assert thread.submit(asyncio.run, hit()).result()


def test_hrafts_uses_tls(door, cluster):
    made = certificates.node("localhost")
    node = cluster.node("--cert", made.certificate, "--key", made.key).start()
    node.wait_for_log("started successfully")
    door.scheme += "s"
    assert 2 == door.done(door.storage(node.http_address, cacert=certificates.ca()).incr("a", 60, 2))


@pytest.mark.parametrize(
    ("uri", "endpoints", "credentials"),
    [
        ("hraft://", None, None),
        ("hraft://a:1, b,[::1]/", ["http://a:1", "http://b:11000", "http://[::1]:11000"], None),
        ("async+hrafts://[::1]:2", ["https://[::1]:2"], None),
        ("hraft://ann:p%40s/s:@word@a", ["http://a:11000"], Credentials.of_password("ann", "p@s/s:@word")),
        ("hraft://:token@", None, Credentials.of_token("token")),
    ],
)
def test_the_forms_of_a_uri(uri, endpoints, credentials):
    arguments = adapter._client_arguments(uri, {})
    assert (endpoints, credentials) == (arguments["endpoints"], arguments.get("credentials"))


@pytest.mark.parametrize(
    ("uri", "options", "words"),
    [
        ("hraft://ann:s3cret@a:11000/0", {}, "has a path, a query"),
        ("hraft://a?password=s3cret", {}, "has a path, a query"),
        ("hraft://s3cret@a", {}, "write user:password@ or :token@"),
        ("hraft://ann:s3cret@a:port", {}, "port"),
        ("hraft://a,hraft://b", {}, "a second scheme"),
        ("hraft://a", {"deadline_seconds": 0}, "more than 0"),
        ("hraft://:s3cret@a", {"credentials": Credentials.of_token("other")}, "remove one of them"),
        ("hrafts://", {}, "needs the hosts"),
        ("hraft://a", {"socket_timeout": 1}, "no option socket_timeout; the options are deadline_seconds"),
        ("hraft://a", {"key_prefix": "p" * 201}, "at most 200 bytes"),
        ("hraft://a", {"key_prefix": "shop:admin"}, "key_prefix must have no colon"),
        ("hraft://ann:s3cret", {}, "a login must end with @"),
        ("hraft://a", {"cacert": "ca.pem"}, "does not use TLS, but the options name certificates; write hrafts://"),
        ("hrafts://a", {"cacert": "missing.pem"}, "missing.pem"),
    ],
)
def test_a_wrong_configuration_is_explained_without_its_secret(uri, options, words):
    with pytest.raises(ConfigurationError, match=words) as caught:
        storage_from_string(uri, **options)
    assert "s3cret" not in str(caught.value)


def test_the_libraries_are_imported_only_with_their_adapters():
    script = "import sys, hraft.contrib; from hraft import *; print({'celery', 'limits'} & set(sys.modules))"
    assert "set()\n" == subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout
