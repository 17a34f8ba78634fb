"""The ratios that `python -m benchmarks compare` prints for the Python clients."""

from benchmarks.client_calls import Rate
from benchmarks.python_clients import ClientRow, beside_consul, ratios, table


def test_the_best_client_of_etcd_in_the_same_round():
    """The speed of the machine changes between rounds, and the best client between loads."""
    rates = {
        "put, 1": {"own": (10, 40, 90), "aetcd": (20, 40, 60), "other": (5, 10, 15)},
        "lock, 1": {"own": (10, 10, 10), "aetcd": (1, 1, 1), "other": (40, 40, 40)},
    }
    rows = [
        ClientRow(load, client, client != "own", number, Rate(rate, 1, 2))
        for load, clients in rates.items()
        for client, rounds in clients.items()
        for number, rate in enumerate(rounds)
    ]
    assert {"put, 1": {"own": 1.0}, "lock, 1": {"own": 0.25}} == ratios(rows)
    assert "| put, 1 | own | 40.0 | 1.00 | 1 | 2 |" in table(rows)
    assert {} == ratios([row for row in rows if not row.is_etcd])


def test_consul_is_compared_with_the_blocking_client_in_the_same_round():
    rates = {"BlockingClient": (10, 40, 90), "py-consul": (20, 10, 60), "AsyncioClient": (1, 1, 1)}
    rows = [ClientRow("put, 1", name, False, number, Rate(rates[name][number], 1, 2)) for number in range(3) for name in rates]
    assert ["put, 1: BlockingClient / py-consul = 1.50 (0.50 to 4.00)"] == list(beside_consul(rows))
