"""The rows, the table and the headline of `python -m benchmarks features`."""

from types import SimpleNamespace

import pytest

from benchmarks.features.report import Row, Times, headline, table
from tests.support.requirements import needs_library


def row(work="put", wall=1.0, cpu=1.0, system="hraft", is_beside_etcd=True, interface="HTTP"):
    """Return a row with the given ratios."""
    return Row(work, interface, system, [Times(wall, cpu, 0)], "other", [Times(1, 0.5, 0.5)], is_beside_etcd)


def test_a_line_has_the_medians_of_both_sides_and_their_ratios():
    own = [Times(1200, 3, 1), Times(9000, 2, 2), Times(1000, 1, 9)]
    other = [Times(600, 0.25, 0.75)] * 3
    head, rule, line = table([Row("put", "HTTP", "hraft", own, "aetcd on etcd", other, True)])
    assert "| put | HTTP | hraft | 1,200 | 2 + 2 | aetcd on etcd | 600 | 0.25 + 0.75 | 2.00 | 4.00 |" == line
    assert line.count("|") == head.count("|")
    assert line.count("|") == rule.count("|")


def test_ratios_are_taken_within_each_round():
    own = [Times(wall, 1, 1) for wall in (1, 10, 100)]
    other = [Times(wall, 1, 1) for wall in (2, 1, 200)]
    assert 0.5 == Row("put", "HTTP", "hraft", own, "other", other, True).ratio("wall")


def test_the_headline_counts_rows_as_the_table_rounds_them():
    rows = [row(wall=0.5, cpu=2), row(wall=1.004), row("list", wall=1.5, cpu=3)]
    assert [
        "hraft is at or ahead of etcd in 2 of 3 rows, and in 1 by CPU time.",
        "The worst gap of each interface:",
        "- list, HTTP: 1.50 times the wall time, 3.00 times the CPU time",
    ] == list(headline(rows))


def test_the_headline_names_the_worst_gap_of_each_interface_in_order():
    rows = [row("put", 2), row("list", 3), row("get", 9, interface="aetcd"), row("status", 8, interface="aetcd")]
    _, _, *gaps = headline(rows)
    assert ["- get, aetcd", "- list, HTTP"] == [gap.partition(":")[0] for gap in gaps]


def test_the_headline_leaves_out_floors():
    assert [] == list(headline([row(wall=9, is_beside_etcd=False)]))


def test_each_system_has_its_own_headline():
    first, second, *_ = headline([row(), row(wall=2, system="HEAD~1")])
    assert first.startswith("hraft is at or ahead of etcd in 1 of 1 rows")
    assert second.startswith("HEAD~1 is at or ahead of etcd in 0 of 1 rows")


class RecordingWorker:
    def __init__(self, name, calls):
        self.system = SimpleNamespace(name=name)
        self.calls = calls

    def measure(self, work, interface):
        self.calls.append(f"{interface} on {self.system.name}")
        return Times(1, 1, 1)


@needs_library("celery")
@needs_library("limits")
@needs_library("openfeature")
@pytest.mark.slow
class TestRows:
    @pytest.fixture
    def features(self):
        from benchmarks.features import command, rows

        return SimpleNamespace(measure=command.measure, select=rows.select, table=rows.FEATURES)

    def test_names_are_unique_because_a_worker_finds_a_feature_by_its_name(self, features):
        assert len(features.table) == len({feature.name for feature in features.table})

    def test_rows_are_selected_by_work_and_interface(self, features):
        [work] = features.select("list 100 keys, (HTTP|Blocking)")
        assert "list 100 keys" == work.name
        assert ["HTTP", "BlockingClient"] == work.interfaces

    @pytest.mark.parametrize(("pattern", "message"), [("typo", "no row matches"), ("(", "not a regular expression")])
    def test_a_wrong_pattern_is_rejected(self, features, pattern, message):
        with pytest.raises(SystemExit, match=message):
            features.select(pattern)

    def test_rounds_alternate_and_clients_share_their_counterpart(self, features):
        calls = []
        [work] = features.select("increment, (Blocking|Asyncio)")
        list(features.measure(work, [RecordingWorker("hraft", calls)], RecordingWorker("etcd", calls), 2))
        first_round = ["BlockingClient on hraft", "aetcd on etcd", "AsyncioClient on hraft"]
        assert first_round + first_round[::-1] == calls

    def test_work_that_etcd_lacks_has_a_floor(self, features):
        [work] = features.select("increment, hraft command")
        [result] = features.measure(work, [RecordingWorker("hraft", [])], RecordingWorker("etcd", []), 1)
        assert "floor: python -c pass" == result.counterpart
        assert not result.is_beside_etcd
