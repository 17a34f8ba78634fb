"""Run each fuzz target briefly, and check that it detects a mutation. `python -m tests.release.fuzz` runs longer."""

import gc
import re
import tracemalloc
from bisect import bisect_left
from collections.abc import Iterator
from functools import cache
from typing import Any
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from hraft.kv.store import KeyValueStore
from tests.release.fuzz import target as fuzz_target
from tests.release.fuzz.__main__ import main
from tests.release.fuzz.flag_targets import imported_flags
from tests.release.fuzz.mutation import KINDS_COUNT, POSITIONS_COUNT, WORDS, Edit, Mutator, edited
from tests.release.fuzz.table import TARGETS
from tests.release.fuzz.target import Broken, Target

#: Maximum number of undamaged samples.
SAMPLES_COUNT = 60
#: The default is 60; slow targets have fewer.
EXAMPLES_COUNT = {"http": 20, "requests": 25, "accepted": 40}
PLANTED_RUNS_COUNT = 5000

positions = st.integers(0, POSITIONS_COUNT - 1)
words = st.sampled_from(WORDS) | st.binary(max_size=4)
edits = st.lists(st.builds(Edit, st.integers(0, KINDS_COUNT - 1), positions, positions, words), max_size=6)


@cache
def samples_of(name: str) -> list[bytes]:
    return TARGETS[name].samples()


def inputs(name: str) -> st.SearchStrategy[bytes]:
    """Return valid samples with damage, and a few random inputs."""
    samples = st.sampled_from(samples_of(name))
    return st.one_of(*[st.builds(edited, samples, edits, samples)] * 7, st.binary(max_size=200))


@pytest.fixture()
def traced_memory() -> Iterator[None]:
    """Measure only the memory of the run, without garbage of earlier tests."""
    gc.collect()
    gc.freeze()
    tracemalloc.start()
    yield
    tracemalloc.stop()
    gc.unfreeze()


@pytest.mark.scenario("O10")
@pytest.mark.parametrize("name", TARGETS)
def test_nothing_but_typed_errors(name: str, traced_memory: None) -> None:
    """Each input causes a documented error or is decoded and encoded to the same bytes, with little time and memory."""
    for sample in samples_of(name)[:: 1 + len(samples_of(name)) // SAMPLES_COUNT]:
        TARGETS[name].check(sample)

    @settings(max_examples=EXAMPLES_COUNT.get(name, 60))
    @given(inputs(name))
    def fed(data: bytes) -> None:
        TARGETS[name].check(data)

    fed()


def test_the_samples_of_flag_files_are_accepted() -> None:
    """The target allows a refusal, so outdated samples would pass without reaching the checks of the flags."""
    for sample in samples_of("flag-file"):
        assert imported_flags(sample)


def test_the_samples_of_snapshots_keep_their_journals() -> None:
    """The target cannot know what a damaged snapshot should contain, so it would not notice a decoder that loses entries."""
    for sample in samples_of("journal-snapshot"):
        lines = sample.split(b"\n")
        assert b'{"journals":' in sample
        assert lines == list(KeyValueStore().restored(lines).snapshot())


def _raising(*arguments: object) -> Any:
    raise KeyError("planted")


def _unchecked(value: Any, canonical: bytes, data: bytes) -> Any:
    return value


#: Target -> the replaced function and its replacement: an exception that is not translated, or a missing check.
PLANTED: dict[str, tuple[str, Any]] = {
    "log": ("hraft.storage.log.BadMessage", KeyError),
    "snapshot-file": ("hraft.storage.snapshots.BadMessage", KeyError),
    "identity": ("hraft.storage.directory.LogCorrupted", KeyError),
    "entry": ("hraft.raft.codec.BadMessage", KeyError),
    "entries": ("hraft.raft.codec.BadMessage", KeyError),
    "snapshot-description": ("hraft.raft.codec._require_canonical", _unchecked),
    "proposal": ("hraft.raft.codec.BadCommand", KeyError),
    "command": ("hraft.kv.commands.BadCommand", KeyError),
    "result": ("hraft.kv.results.BadMessage", KeyError),
    "store": ("hraft.kv.store.BadCommand", KeyError),
    "store-snapshot": ("hraft.kv.snapshot.LogCorrupted", KeyError),
    "boxes": ("hraft.peers.wire.BadMessage", KeyError),
    "arguments": ("hraft.peers.wire.BadMessage", KeyError),
    "common-messages": ("hraft.peers.wire._number_with_length", lambda number: b"\0\1%d" % number),
    "accepted": ("hraft.peers.connection.BadMessage", KeyError),
    "dialled": ("hraft.peers.connection.BadMessage", KeyError),
    "step": ("hraft.raft.node.BadMessage", KeyError),
    "http": ("hraft.http.http1.HttpConnection.refuse", _raising),
    "requests": ("hraft.web.bodies.bad_body", _raising),
    "bodies": ("hraft.web.bodies.bad_body", _raising),
    "watch": ("hraft.web.store.watch.bad_key", _raising),
    "client-endpoints": ("hraft.client.routing.urls.BadAddress", KeyError),
    "client-answers": ("hraft.client.wire.encoding.BadResponse", KeyError),
    "users": ("hraft.auth.users.BadUserFile", KeyError),
    "logins": ("hraft.auth.logins.LoginNeeded", KeyError),
    "hosts": ("hraft.web.guard._is_address", lambda name: True),
    "addresses": ("hraft.net.addresses.AddressValueError", KeyError),
    "endpoints": ("hraft.net.sockets.BadAddress", KeyError),
    "options": ("hraft.server.options.BadAddress", KeyError),
    "history": ("hraft.kv.change_search.bisect_right", bisect_left),
    "journal-snapshot": ("hraft.kv.journals.PrefixJournals.add", lambda *arguments: None),
    "flag-file": ("hraft.cli.importing.key_files.flag_files.quoted", _raising),
    "flag-value": ("hraft.contrib.flag_values.ParseError", KeyError),
    "forwarded-reads": ("hraft.raft.leader.confirm_by_request", lambda state, *request: state.commit_index),
    "identities": ("hraft.raft.avoidance._ready_preferred", lambda state, leadership: list(leadership.progress)),
    "chunk-responses": ("hraft.node.snapshot_transfer.SNAPSHOT_LARGE_CHUNK_BYTES", 2**63),
}


@pytest.mark.parametrize("name", TARGETS)
def test_a_planted_bug_is_found(name: str) -> None:
    """Each target detects its mutation, and its report is sufficient to repeat the failure."""
    replaced, by = PLANTED[name]
    mutator = Mutator(samples_of(name), seed=1)
    with mock.patch(replaced, by), pytest.raises(Broken) as caught:
        for _ in range(PLANTED_RUNS_COUNT):
            TARGETS[name].check(mutator.next())
    command = str(caught.value).splitlines()[-1]
    found = re.fullmatch(rf"python -m tests.release.fuzz --target {name} --input ([0-9a-f]+|-)", command)
    assert found is not None, command
    data = bytes.fromhex(found[1].strip("-"))
    TARGETS[name].check(data)
    with mock.patch(replaced, by), pytest.raises(Broken):
        TARGETS[name].check(data)


def test_time_and_memory_are_promises_too(traced_memory: None) -> None:
    """A decoder that takes minutes for a few bytes stops a node as surely as an exception."""
    with pytest.raises(Broken, match="MiB"):
        Target("greedy", "", lambda data: bytes(fuzz_target.RUN_BYTES + 1) and None, list).check(b"")
    with mock.patch.object(fuzz_target, "RUN_SECONDS", -1.0), pytest.raises(Broken, match="processor time"):
        Target("slow", "", lambda data: None, list).check(b"")


def test_the_command(capsys: pytest.CaptureFixture[str]) -> None:
    """The command runs the given targets, repeats an input, and rejects unknown targets."""
    assert main(["--target", "entry", "--input", "7b7d"]) == 0
    assert main(["--target", "entry", "--seconds", "0.1"]) == 0
    told = capsys.readouterr().out
    assert re.search(r"^nothing is wrong with it.*\nentry +[1-9]\d* runs +\d+/s +longest +[\d.]+ ms ", told), told
    with mock.patch("hraft.raft.codec.BadMessage", KeyError):
        assert main(["--target", "entry", "--input", "7b7d"]) == 1
    with pytest.raises(SystemExit, match="no such target"):
        main(["--target", "nothing"])
