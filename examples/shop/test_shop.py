"""Run these tests with `python -m pytest` in this folder. hraft's fixture `hraft_node` gives each test an empty node."""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from fastapi.testclient import TestClient

import shop
from hraft import BlockingClient
from hraft.testing import NodeProcess


def run_hraft(arguments: str) -> None:
    subprocess.run([sys.executable, "-m", "hraft", *arguments.split()], cwd=Path(__file__).parent, check=True)


def import_files() -> None:
    run_hraft("import settings.toml --prefix web/settings/ --model shop_settings:Settings")
    run_hraft("import flags.yaml --prefix web/flags/ --flags --prune")


def wait_until(condition: Callable[[], object]) -> None:
    """Wait for something that the shop does in the background."""
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


@pytest.fixture
def store(hraft_node: NodeProcess) -> Iterator[BlockingClient]:
    """A client with which the test reads and changes the shop's keys."""
    with BlockingClient() as client:
        yield client


@pytest.fixture
def web(hraft_node: NodeProcess) -> Iterator[TestClient]:
    """An HTTP client of a running shop, which has the settings and flags of the two files."""
    import_files()
    shop.provider.sync()
    with TestClient(shop.app) as client:
        yield client


def test_an_order_is_booked_once_and_shipped(web: TestClient, store: BlockingClient) -> None:
    with ThreadPoolExecutor() as pool:
        responses = pool.map(web.put, ["/orders/1?user=ann"] * 3)
    assert sorted(response.status_code for response in responses) == [200, 200, 201]
    counter = store.get("web/counters/orders")
    assert counter is not None
    assert counter.text == "1"
    wait_until(lambda: store.get("web/parcels/1"))


def test_a_flag_closes_the_shop(web: TestClient, store: BlockingClient) -> None:
    store.put("web/flags/payments", "off")
    shop.provider.sync()
    assert web.put("/orders/1?user=ann").status_code == 403


def test_only_staff_get_gift_wrap(web: TestClient) -> None:
    assert web.put("/orders/1?user=staff-bob").json()["gift_wrap"]
    assert not web.put("/orders/2?user=ann").json()["gift_wrap"]


def test_a_setting_limits_the_rate(web: TestClient, store: BlockingClient) -> None:
    store.put("web/settings/orders_per_minute", "2")
    wait_until(lambda: shop.current_settings().orders_per_minute == 2)
    assert [web.put(f"/orders/{number}?user=ann").status_code for number in range(3)] == [201, 201, 429]


def test_an_import_keeps_the_orders(web: TestClient, store: BlockingClient) -> None:
    web.put("/orders/1?user=ann")
    import_files()
    assert store.count("web/orders/") == 1


def test_the_instance_is_listed_and_writes_a_report(web: TestClient, store: BlockingClient) -> None:
    wait_until(lambda: web.get("/instances").json() == [shop.ADDRESS])
    wait_until(lambda: store.count("web/reports/") > 0)


def test_an_instance_is_listed_once_while_any_of_its_workers_runs(web: TestClient, store: BlockingClient) -> None:
    def leases() -> set[int | None]:
        return {pair.lease for pair in store.items("web/services/")}

    wait_until(leases)
    first_leases = leases()
    assert web.portal is not None
    second_worker = web.portal.start_task_soon(shop.register, shop.app.state.client)
    try:
        wait_until(lambda: leases() - first_leases)
        assert web.get("/instances").json() == [shop.ADDRESS]
    finally:
        second_worker.cancel()
    wait_until(lambda: leases() <= first_leases)
    assert web.get("/instances").json() == [shop.ADDRESS]


def test_the_shop_survives_an_outage(web: TestClient, hraft_node: NodeProcess) -> None:
    assert web.put("/orders/1?user=ann").status_code == 201
    settings_and_flags = web.get("/").json()
    hraft_node.kill()
    assert web.put("/orders/2?user=ann").status_code == 503
    assert web.get("/").json() == settings_and_flags
    hraft_node.start()
    assert web.put("/orders/1?user=ann").status_code == 200
