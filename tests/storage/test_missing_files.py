"""Detecting that files are missing from a data directory."""

from hraft.raft.types import EntryId
from hraft.storage.log import FoundLog
from hraft.storage.missing_files import missing_end


def test_a_log_that_lacks_only_the_last_committed_entry_is_reported():
    problem = missing_end("data", FoundLog(next_index=5), covered_index=0, end=None, committed=EntryId(index=5, term=1))
    assert "the log ends with entry 4, but had reached entry 5" in problem


def test_a_log_that_ends_with_the_last_committed_entry_is_complete():
    problem = missing_end("data", FoundLog(next_index=6), covered_index=0, end=None, committed=EntryId(index=5, term=1))
    assert "" == problem
