"""`Cluster.client`, `Cluster.run` and `Cluster.disconnect`: the programs of users in a simulated cluster."""

import asyncio
import socket
import subprocess
import sys
import threading
from contextlib import suppress

import pytest

import hraft
from hraft.kv.commands import Set, encode_command
from hraft.testing import Cluster, SafetyViolation
from tests.support.requirements import needs_library

pytestmark = [pytest.mark.integration, pytest.mark.edge]


@pytest.fixture
def simulated():
    """A cluster without the final checks, which would take most of the time."""
    return Cluster(seed=1)


async def forever():
    await asyncio.Event().wait()


async def fail(error):
    raise error


# --- clients and faults -----------------------------------------------------------------------------


def test_nobody_is_billed_twice(hraft_cluster):
    cluster, bills = hraft_cluster(seed=8), []

    async def bill(client):
        while True:
            with suppress(hraft.Unavailable, hraft.OutcomeUnknown, hraft.LockLost):
                async with client.once("billing", "2027-03") as is_mine:
                    if is_mine:
                        await asyncio.sleep(10)
                        bills.append((await client.put("bill", "sent", if_absent=True)).revision)
                return
            await asyncio.sleep(1)

    async def main():
        first, second = cluster.client(), cluster.client()
        workers = asyncio.gather(bill(first), bill(second))
        await asyncio.sleep(5)
        cluster.crash(cluster.leader())
        cluster.disconnect(first)
        await asyncio.sleep(60)
        cluster.heal()
        await workers

    cluster.run(main())
    assert 1 == len(bills)


def test_a_disconnected_client_fails_until_heal_and_others_do_not(simulated):
    first, second = simulated.client(deadline_seconds=2), simulated.client()
    simulated.disconnect(first)
    began_at = simulated.now
    with pytest.raises(hraft.Unavailable):
        simulated.run(first.get("colour"))
    assert simulated.now - began_at == pytest.approx(2, abs=0.5)
    simulated.run(second.put("colour", "blue"))
    simulated.heal()
    assert "blue" == simulated.run(first.get("colour")).text


@pytest.mark.parametrize(("power", "reason"), [(True, "timeout while connecting"), (False, "connection refused")])
def test_a_machine_without_power_is_silent_and_a_killed_node_refuses(simulated, power, reason):
    client, node = simulated.client(), simulated.crash(power=power)
    with pytest.raises(hraft.Unavailable, match=reason):
        simulated.run(client.status(f"{node}:11000"))
    simulated.restart(node)
    assert simulated.run(client.status(f"{node}:11000"))


def test_leases_and_keys_with_a_ttl_end_unless_they_are_renewed(simulated):
    async def main():
        client = simulated.client()
        await client.put("ttl", "", ttl_seconds=3)
        await client.put("expired", "", lease=(await client.lease(3)).id)
        async with await client.lease(3) as lease:
            await client.put("renewed", "", lease=lease.id)
            await asyncio.sleep(8)
            return [pair.key for pair in await client.get_many("")]

    assert [b"renewed"] == simulated.run(main())


def test_a_mirror_follows_across_the_crash_of_all_nodes(simulated):
    async def main():
        client = simulated.client()
        async with client.mirror("") as mirror:
            for node in simulated.node_ids:
                simulated.crash(node, power=False)
            simulated.heal()
            await client.put("colour", "blue")
            await asyncio.sleep(10)
            return list(mirror)

    assert ["colour"] == simulated.run(main())


def test_a_mirror_begins_with_a_simulated_cache_while_all_nodes_are_down(simulated, tmp_path):
    async def read():
        async with simulated.client().mirror("", cache=tmp_path / "cache") as mirror:
            return list(mirror), round(mirror.age_seconds)

    simulated.run(simulated.client().put("colour", "blue"))
    simulated.run(read())
    for node in simulated.node_ids:
        simulated.crash(node, power=False)
    simulated.run(asyncio.sleep(100))
    assert (["colour"], 100) == simulated.run(read())
    assert [] == list(tmp_path.iterdir())


def test_a_client_ignores_the_environment(simulated, monkeypatch):
    monkeypatch.setenv("HRAFT_TOKEN", "not a token")
    monkeypatch.setenv("HRAFT_ENDPOINTS", "not an address")
    assert None is simulated.run(simulated.client().get("colour"))


def test_a_cluster_with_its_own_state_machine_has_no_clients():
    class Nothing:
        def apply(self, index, command):
            return None

        def snapshot(self):
            return []

        def restored(self, lines):
            return self

    with pytest.raises(ValueError, match="its own state machine"):
        Cluster(nodes_count=1, state_machine=Nothing).client()


def test_only_a_client_of_the_cluster_can_be_disconnected(simulated):
    for wrong in ("node0", Cluster(nodes_count=1).client()):
        with pytest.raises(ValueError, match="this cluster's client"):
            simulated.disconnect(wrong)


@pytest.mark.parametrize(
    "fault",
    [
        lambda cluster, client: cluster.partition([client]),
        lambda cluster, client: cluster.partition(client),
        lambda cluster, client: cluster.cut(client, "node0"),
        lambda cluster, client: cluster.cut("node0", client),
        lambda cluster, client: cluster.crash(client),
        lambda cluster, client: cluster.pause(client),
    ],
)
def test_a_fault_of_nodes_refuses_a_client(simulated, fault):
    with pytest.raises(ValueError, match=r"use disconnect\(\)"):
        fault(simulated, simulated.client())


def test_a_single_node_is_a_group_of_a_partition(simulated):
    old = simulated.leader()
    simulated.partition(old)
    simulated.advance(5)
    assert old != simulated.leader()


def test_a_client_outside_of_run_says_where_it_works(simulated):
    with pytest.raises(RuntimeError, match=r"cluster\.run"):
        simulated.client().get("colour").send(None)


def test_the_same_seed_gives_the_same_run():
    def digest(seed):
        cluster = Cluster(seed)

        async def work(client):
            async with client.lock("lock"):
                await client.increment("count")

        async def main():
            tasks = {asyncio.create_task(forever()): client for client in [cluster.client() for _ in range(8)]}
            await asyncio.gather(*(work(tasks[task]) for task in set(tasks)))
            async with cluster.client().lock("lock") as fence:
                return fence, list(await cluster.client().get_many(""))

        return cluster.run(main()), cluster._world.trace.digest()

    assert digest(3) == digest(3)


# --- asyncio ----------------------------------------------------------------------------------------


def test_sleep_and_timeouts_take_simulated_time(simulated):
    async def main():
        await asyncio.sleep(2)
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(asyncio.Queue().get(), 3)
        return asyncio.get_running_loop().time()

    began_at = simulated.now
    assert simulated.run(main()) == pytest.approx(began_at + 5, abs=0.001)


def test_a_timeout_cancels_a_task_group(simulated):
    async def main():
        async with asyncio.timeout(1), asyncio.TaskGroup() as group:
            group.create_task(forever())

    with pytest.raises(TimeoutError):
        simulated.run(main())


def test_tasks_and_generators_that_remain_can_clean_up_with_a_client(simulated):
    client = simulated.client()

    async def numbers():
        try:
            yield 1
        finally:
            await client.put("generator", "")

    async def work():
        try:
            await forever()
        finally:
            await client.put("task", "")

    async def main():
        generator = numbers()
        await anext(generator)
        task = asyncio.create_task(work())
        await asyncio.sleep(1)
        return generator, task

    simulated.run(main())
    assert [b"generator", b"task"] == [pair.key for pair in simulated.run(client.get_many(""))]


def test_nothing_of_a_program_runs_after_its_end(simulated):
    calls = []

    async def main():
        asyncio.get_running_loop().call_later(1, calls.append, "timer")

    simulated.run(main())
    simulated.advance(2)
    assert [] == calls


def test_run_works_inside_a_task_of_a_real_event_loop(simulated):
    async def outer():
        before = asyncio.get_running_loop(), asyncio.current_task()
        simulated.run(simulated.client().put("colour", "blue"))
        await asyncio.sleep(0)
        return before == (asyncio.get_running_loop(), asyncio.current_task())

    results = []  # In a thread of its own, because the reactor may have an event loop in this one.
    thread = threading.Thread(target=lambda: results.append(asyncio.run(outer())))
    thread.start()
    thread.join()
    assert [True] == results


# --- methods of the cluster inside run --------------------------------------------------------------


def test_methods_that_need_no_time_work_inside_run(hraft_cluster):
    cluster = hraft_cluster(seed=2)

    async def main():
        result = cluster.submit(encode_command(Set(b"colour", b"blue")))
        cluster.resume(cluster.pause(cluster.followers()[0]))
        new = cluster.join()
        await asyncio.sleep(10)
        return result.is_done, new in cluster.voters, (await cluster.client().get("colour")).text

    assert (True, True, "blue") == cluster.run(main())


@pytest.mark.parametrize(
    "call",
    [
        lambda cluster: cluster.advance(1),
        lambda cluster: cluster.until(lambda: True, "nothing"),
        lambda cluster: cluster.settle(),
        lambda cluster: cluster.propose(b"{}"),
        lambda cluster: cluster.read(),
        lambda cluster: cluster.wait_for(),
        lambda cluster: cluster.close(),
        lambda cluster: cluster.run(forever()),
        lambda cluster: (cluster.crash(), cluster.leader()),
    ],
)
def test_methods_that_need_time_say_what_to_await(simulated, call):
    async def main():
        call(simulated)

    with pytest.raises(RuntimeError, match=r"only `await` can do inside run\(\): use "):
        simulated.run(main())


def test_run_needs_a_coroutine(simulated):
    with pytest.raises(TypeError, match=r"run\(main\(\)\)"):
        simulated.run(forever)


# --- errors -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("error", [KeyError("mine"), hraft.Unavailable("mine"), SystemExit(3)], ids=repr)
def test_the_exception_of_a_program_arrives_as_it_is_and_the_cluster_goes_on(simulated, error):
    with pytest.raises(type(error)) as caught:
        simulated.run(fail(error))
    assert error is caught.value
    assert "next" == simulated.run(asyncio.sleep(1, "next"))


@pytest.mark.parametrize(
    "start",
    [
        lambda kept: kept.append(asyncio.create_task(fail(KeyError("overlooked")))),
        lambda kept: asyncio.gather(fail(KeyError("overlooked"))),
        lambda kept: asyncio.get_running_loop().call_soon({}.pop, "overlooked"),
    ],
    ids=["task", "gather", "callback"],
)
def test_an_exception_that_nobody_has_retrieved_is_raised(simulated, start):
    kept = []

    async def main():
        start(kept)
        await asyncio.sleep(1)

    with pytest.raises(KeyError, match="overlooked"):
        simulated.run(main())


def test_the_exception_of_a_forgotten_gather_is_raised_if_it_is_part_of_a_reference_cycle(simulated):
    async def main():
        cycle = [asyncio.gather(fail(KeyError("overlooked")))]
        cycle.append(cycle)
        await asyncio.sleep(1)

    with pytest.raises(KeyError, match="overlooked"):
        simulated.run(main())


def test_an_exception_that_is_retrieved_late_is_not_raised(simulated):
    async def main():
        task = asyncio.create_task(fail(KeyError()))
        await asyncio.sleep(1)
        with suppress(KeyError):
            await task
        return "handled"

    assert "handled" == simulated.run(main())


def test_an_overlooked_exception_is_logged_if_the_program_fails_too(simulated, caplog):
    async def main():
        task = asyncio.create_task(fail(KeyError("overlooked")))
        await asyncio.sleep(1)
        raise ValueError(task.done())

    with pytest.raises(ValueError, match="True"):
        simulated.run(main())
    assert "KeyError: 'overlooked'" in caplog.text


async def connect_a_socket(port):
    with socket.socket() as connection:
        connection.connect(("127.0.0.1", port))


async def use_a_real_client(port):
    async with hraft.AsyncioClient(f"127.0.0.1:{port}") as client:
        await client.get("colour")


REAL_THINGS = {
    "open_connection": lambda port: asyncio.open_connection("127.0.0.1", port),
    "getaddrinfo": lambda port: asyncio.get_running_loop().getaddrinfo("127.0.0.1", port),
    "socket": connect_a_socket,
    "AsyncioClient": use_a_real_client,
    "create_subprocess_exec": lambda port: asyncio.create_subprocess_exec(sys.executable, "-V"),
    "subprocess": lambda port: subprocess.run([sys.executable, "-V"], check=True),
    "to_thread": lambda port: asyncio.to_thread(int),
    "call_soon_threadsafe": lambda port: asyncio.get_running_loop().call_soon_threadsafe(int),
    "Thread": lambda port: threading.Thread(target=int).start(),
}


@pytest.mark.parametrize("name", REAL_THINGS)
def test_real_io_and_threads_end_the_run_even_if_the_program_catches_the_error(simulated, name):
    async def main(port):
        with suppress(Exception):
            await REAL_THINGS[name](port)

    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        with pytest.raises(SafetyViolation, match=r"(?s)seed 1: real I/O and threads cannot be simulated.*The last events"):
            simulated.run(main(port))


@needs_library("fastapi")
@pytest.mark.parametrize("dependency", [lambda: 1, lambda: (yield 1)], ids=["function", "generator"])
def test_a_plain_dependency_of_fastapi_gets_advice_that_cures_it(dependency):
    from fastapi import Depends, FastAPI

    async def cured():
        return 1

    async def request():
        sent = asyncio.Queue()
        await app({"type": "http", "method": "GET", "path": "/", "query_string": b"", "headers": []}, forever, sent.put)
        return sent.get_nowait()["status"]

    app = FastAPI()
    app.get("/", dependencies=[Depends(dependency)])(cured)
    with pytest.raises(SafetyViolation, match=r"(?s)write it with `async def`.*await app\(") as caught:
        Cluster(seed=1).run(request())
    assert str(caught.value).count('  File "') < 10
    app.dependency_overrides[dependency] = cured
    assert 200 == Cluster(seed=1).run(request())


def test_a_program_that_waits_for_ever_beside_a_lock_and_a_mirror_fails_with_its_line(simulated):
    async def main():
        client = simulated.client()
        async with client.lock("lock"), client.mirror(""):
            await forever()

    with pytest.raises(SafetyViolation, match=r"(?s)seed 1: .* not within 600 simulated .*await forever\(\).*The last events"):
        simulated.run(main())


def test_a_program_that_does_not_end_names_the_task_that_has_failed(simulated):
    async def main():
        await asyncio.wait([asyncio.create_task(fail(KeyError("the producer")))])
        await forever()

    with pytest.raises(SafetyViolation, match=r"(?s)not within 3 simulated seconds.*KeyError\('the producer'\)"):
        simulated.run(main(), seconds=3)


def test_a_busy_loop_fails(simulated):
    async def main():
        while True:
            await asyncio.sleep(0)

    with pytest.raises(SafetyViolation, match="not within 120000 steps"):
        simulated.run(main())


def test_requests_count_as_steps_so_that_endless_polling_fails_soon(simulated, monkeypatch):
    monkeypatch.setattr("hraft.simulation.hosting.programs._LEAST_STEPS_COUNT", 1000)
    answers = []

    async def main():
        client = simulated.client()
        while True:
            answers.append(await client.get("never"))

    with pytest.raises(SafetyViolation, match="not within 1000 steps"):
        simulated.run(main(), seconds=5)
    assert len(answers) < 200


def test_importing_the_cluster_installs_no_reactor():
    code = "import sys; from hraft.testing import Cluster; sys.exit('twisted.internet.reactor' in sys.modules)"
    assert 0 == subprocess.run([sys.executable, "-c", code], check=False).returncode
