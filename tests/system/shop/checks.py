"""What must be true of the shop after each step of its life."""

import json
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from hraft import BlockingClient, read_credentials
from tests.support.processes import PATIENCE_SECONDS, wait_until
from tests.system.shop.customers import Customers
from tests.system.shop.deployment import Deployment, Instance

WARNING = re.compile(r"\b(WARN|WARNING|ERROR|CRIT|CRITICAL|Traceback)\b|[Ww]arning:")
#: These warnings depend on the speed and the limits of the machine that runs the test, so they can appear in any step.
OF_THE_MACHINE = (
    "the reactor was blocked for",
    "this process may open only",
    "this process was blocked or paused",
    "overloaded: a new TLS connection has waited",
    "no node serves requests: .*no response within",
    # This summary covers the last minute, so it can also come a step after an election.
    "slow writes: ",
)


@contextmanager
def admin_client(shop: Deployment) -> Iterator[BlockingClient]:
    credentials = read_credentials(shop.admin_token)
    cacert = shop.secrets / "ca.pem"
    with BlockingClient(shop.endpoints, credentials=credentials, cacert=cacert, deadline_seconds=PATIENCE_SECONDS) as store:
        yield store


def check_shop(shop: Deployment, customers: Customers, price_cents: int) -> None:
    with admin_client(shop) as store:
        check_orders(store, customers)
        check_settings_and_flags(store, shop, price_cents)
        check_job(store)
        check_election(store, customers)
    check_discovery(shop)
    check_access(shop)


def check_orders(store: BlockingClient, customers: Customers) -> None:
    """New orders are booked, and each confirmed order is stored, counted and shipped."""
    customers.wait_for_more_orders()
    with customers.paused():
        wait_until(lambda: store.count("web/locks/") == 0, "all locks are released")
        stored = {int(pair.key.rpartition(b"/")[2]): json.loads(pair.value) for pair in store.items("web/orders/")}
        lost = [number for number, order in customers.confirmed().items() if stored.get(number) != order]
        assert [] == lost, f"confirmed orders are lost or changed: {lost}"
        assert len(stored) == int(store.get("web/counters/orders").text), "the counter differs from the number of orders"
        wait_until(lambda: store.count("web/parcels/") == len(stored), "all orders are shipped")


def wait_for_settings_and_flags(shop: Deployment, price_cents: int, has_discount: bool) -> None:
    def has_them(instance: Instance) -> bool:
        shown = instance.ask("GET", "/?user=staff-ann").json()
        return shown["settings"]["price_cents"] == price_cents and shown["flags"] == flags

    flags = {"payments": True, "gift_wrap": True, "discount": has_discount}
    wait_until(lambda: all(map(has_them, shop.instances)), f"both instances have the price {price_cents} and the flags {flags}")


def check_settings_and_flags(store: BlockingClient, shop: Deployment, price_cents: int) -> None:
    """Both instances have the right values. They also follow a change, which an instance with only its cache would not do."""
    # The percentage in flags.yaml does not select the user whose flags are checked.
    wait_for_settings_and_flags(shop, price_cents, has_discount=False)
    discount = store.get("web/flags/discount").text
    store.put("web/settings/price_cents", str(price_cents + 1))
    store.put("web/flags/discount", "100%")
    wait_for_settings_and_flags(shop, price_cents + 1, has_discount=True)
    store.put("web/settings/price_cents", str(price_cents))
    store.put("web/flags/discount", discount)
    wait_for_settings_and_flags(shop, price_cents, has_discount=False)


def check_job(store: BlockingClient) -> None:
    earlier_count = store.count("web/reports/")
    wait_until(lambda: store.count("web/reports/") > earlier_count, "the job writes a new report")


def check_election(store: BlockingClient, customers: Customers) -> None:
    """Both instances are candidates, and the elected one ships the next order."""
    wait_until(lambda: store.count("web/leaders/") == 2, "both instances are candidates")
    leader = store.elect("web/leaders/shipping").leader()
    with customers.paused():
        # The order after the last confirmed one can already be booked, if its response was 503.
        number = max(customers.confirmed()) + 2
    parcel = wait_until(lambda: store.get(f"web/parcels/{number}"), "a new order is shipped")
    assert b"post from " + leader.value == parcel.value, f"{leader} is elected, but the parcel is {parcel}"


def check_discovery(shop: Deployment) -> None:
    addresses = sorted(instance.address for instance in shop.instances)
    wait_until(lambda: all(each.ask("GET", "/instances").json() == addresses for each in shop.instances), "both are listed")


def check_access(shop: Deployment) -> None:
    """Each node requires a login, and limits the shop's user to its prefix."""
    login = {"Authorization": f"Bearer {shop.web_token.read_text().strip()}"}
    for node in shop.nodes:
        assert 401 == node.ask("GET", "/v1/kv/web/orders/1").status, f"{node.name} must require a login"
        assert 200 == node.ask("GET", "/v1/kv/web/orders/1", headers=login).status, f"{node.name} must serve the shop's user"
        assert 403 == node.ask("PUT", "/v1/kv/other", b"1", headers=login).status, f"{node.name} must limit the shop's user"


def check_warnings(lines: list[str], expected: tuple[str, ...]) -> None:
    """Each warning in the log lines matches an expected pattern."""
    allowed = re.compile("|".join((*OF_THE_MACHINE, *expected)))
    unexpected = [line for line in lines if WARNING.search(line) and not allowed.search(line)]
    assert [] == unexpected, "\n".join(["unexpected warnings:", *unexpected])


def check_single_reports(lines: list[str]) -> None:
    runs = Counter(re.findall(r"wrote the report (.+)", "\n".join(lines)))
    assert set(runs.values()) <= {1}, f"the job must run once in each period: {runs}"
