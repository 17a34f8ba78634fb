"""The comparison of measured bytecodes with the recorded ones."""

import pytest

from benchmarks.cost import counts

RECORDED = {"put": {"client": {"hraft.client": 600, "aiohttp": 400}, "nodes": {"hraft.raft": 6000, "twisted": 4000}}}


def put(**sides):
    """Return the recorded counts with other modules for some sides."""
    return {"put": {**RECORDED["put"], **sides}}


@pytest.mark.parametrize("count", [100, 600, 629])
def test_less_than_three_percent_more_passes(count):
    assert [] == counts.regressions(put(client={"hraft.client": count, "aiohttp": 400}), RECORDED)


def test_three_percent_more_in_the_client_fails_although_the_sum_grows_less():
    found = counts.regressions(put(client={"hraft.client": 630, "aiohttp": 400}), RECORDED)
    assert ["put, client: 1,030 bytecodes instead of 1,000\n       +30  hraft.client"] == found


def test_a_cheaper_client_does_not_excuse_the_nodes():
    found = counts.regressions(put(client={"hraft.client": 1}, nodes={"hraft.raft": 6300, "twisted": 4000}), RECORDED)
    assert ["put, nodes"] == [text.partition(":")[0] for text in found]


def test_work_may_move_between_modules():
    assert [] == counts.regressions(put(client={"hraft.renamed": 900, "aiohttp": 100}), RECORDED)


def test_only_modules_that_have_grown_are_named_with_the_largest_growth_first():
    [found] = counts.regressions(put(nodes={"hraft.raft": 6100, "twisted": 3900, "hraft.new": 500}), RECORDED)
    assert [["+500", "hraft.new"], ["+100", "hraft.raft"]] == [line.split() for line in found.splitlines()[1:]]


def test_each_row_is_checked():
    recorded = {**RECORDED, "get": {"client": {"aiohttp": 100}}}
    found = counts.regressions({**RECORDED, "get": {"client": {"aiohttp": 200}}}, recorded)
    assert ["get, client"] == [text.partition(":")[0] for text in found]


def test_a_missing_file_fails_the_check(tmp_path):
    found = counts.regressions(RECORDED, counts.read(tmp_path / "missing.json"))
    assert ["put, client: no count is recorded", "put, nodes: no count is recorded"] == found


def test_written_counts_are_read_back(tmp_path):
    counts.write(tmp_path / "counts.json", RECORDED)
    assert RECORDED == counts.read(tmp_path / "counts.json")


def test_the_table_shows_totals_and_changes():
    lines = counts.table(put(client={"hraft.client": 900}), RECORDED)
    assert ["put", "900", "-10.0%", "10,000", "+0.0%", "10,900"] == lines[1].split()


def test_the_table_shows_no_changes_without_recorded_counts():
    assert ["put", "1,000", "10,000", "11,000"] == counts.table(RECORDED, {})[1].split()
