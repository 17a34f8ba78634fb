"""The log in memory, what of it is on disk, and the configurations in it."""

from unittest import TestCase

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hraft.errors import Compacted
from hraft.raft.codec import new_entry
from hraft.raft.log import ConfigurationHistory, Log, PersistenceTracker
from hraft.raft.state import Outbox
from hraft.raft.types import (
    ORIGIN,
    Configuration,
    Entry,
    EntryId,
    EntryKind,
    HardState,
    Install,
    InvariantBroken,
    Save,
    Snapshot,
    TimeoutNow,
    size_of,
)
from hraft.study.cluster import Disk, first_entry, voters
from tests.support.isolated_raft_node import command, configuration_entry


def entry(index: int, term: int, size_bytes: int = 0) -> Entry:
    return new_entry(index, term, EntryKind.COMMAND, b"x" * size_bytes)


def log_of(*terms: int, base: EntryId = ORIGIN) -> Log:
    """A log of entries with these terms, after `base`."""
    return Log(base, [entry(base.index + position, term) for position, term in enumerate(terms, 1)])


#: Terms that never fall, and a base before them.
logs = st.tuples(st.integers(0, 5), st.lists(st.integers(0, 2), max_size=12)).map(
    lambda drawn: log_of(*(1 + sum(drawn[1][: i + 1]) for i in range(len(drawn[1]))), base=EntryId(min(1, drawn[0]), drawn[0]))
)


def terms_of(log: Log) -> dict[int, int]:
    """Return the term for each index of the log, as a model to compare with."""
    return {index: log.term_at(index) for index in range(log.base.index, log.last_index + 1)}


class LogTests(TestCase):
    """What each method promises."""

    @given(st.lists(st.tuples(st.sampled_from(("append", "truncate", "compact", "reset")), st.integers(0, 30)), max_size=30))
    def test_like_a_dictionary(self, steps: list[tuple[str, int]]) -> None:
        """Any legal sequence of changes leaves what the same changes leave of a dictionary."""
        log, twin, base = log_of(), {0: 0}, 0
        for verb, number in steps:
            last = max(twin)
            if verb == "append":
                twin[last + 1] = twin[last] + number % 3
                log.append(entry(last + 1, twin[last + 1]))
            elif verb == "truncate" and base < last:
                index = base + 1 + number % (last - base)
                log.truncate_from(index)
                twin = {i: term for i, term in twin.items() if i < index}
            elif verb == "compact":
                index = min(number, last + 1)
                log.compact(index)
                base = max(base, index - 1)
                twin = {i: term for i, term in twin.items() if i >= base}
            elif verb == "reset":
                base = last + number
                twin = {base: twin[last] + 1}
                log.reset(EntryId(twin[base], base))
            self.assertEqual(twin, terms_of(log))
            self.assertEqual((base + 1, max(twin)), (log.first_index, log.last_index))
            self.assertEqual(EntryId(twin[max(twin)], max(twin)), log.last)

    @given(logs, st.integers(-2, 20), st.integers(0, 30))
    def test_holds_compares_index_and_term(self, log: Log, index: int, term: int) -> None:
        """An entry is held if its index is here with its term; the base stands for itself."""
        self.assertEqual(terms_of(log).get(index) == term, log.holds(EntryId(term, index)))

    @given(logs, st.data())
    def test_first_index_of_a_term_is_found(self, log: Log, data: st.DataObject) -> None:
        """Where a run of one term begins, found by walking back."""
        index = data.draw(st.integers(log.base.index, log.last_index))
        twin, first = terms_of(log), index
        while first - 1 > log.base.index and twin[first - 1] == twin[index]:
            first -= 1
        self.assertEqual(first, log.first_index_of_term_at(index))

    @given(logs, st.integers(-1, 30), st.integers(-2, 20))
    def test_last_index_of_a_term_is_found(self, log: Log, term: int, at_most: int) -> None:
        """Where a run of one term ends, found by trying each; the base may be the answer, even if it is past the limit."""
        reach = max(at_most, log.base.index)
        found = [index for index, other in terms_of(log).items() if other == term and index <= reach]
        self.assertEqual(max(found, default=None), log.last_index_of_term(term, at_most))

    @pytest.mark.scenario("L15")
    @given(st.lists(st.integers(0, 300), max_size=10), st.integers(1, 5), st.integers(1, 800), st.data())
    def test_a_slice_is_contiguous_and_within_both_limits(
        self, sizes: list[int], entries_count: int, size_bytes: int, data: st.DataObject
    ) -> None:
        """Contiguous from where it was asked, within both limits, as much as fits, and never nothing where there is something."""
        entries = [entry(index, 1, size) for index, size in enumerate(sizes, 1)]
        log = Log(ORIGIN, entries)
        first = data.draw(st.integers(1, len(sizes) + 1))
        taken = log.slice(first, entries_count, size_bytes)
        self.assertEqual(tuple(range(first, first + len(taken))), tuple(item.index for item in taken))
        fits = [
            count
            for count in range(1, min(entries_count, len(sizes) - first + 1) + 1)
            if count == 1 or size_of(entries[first - 1 : first - 1 + count]) <= size_bytes
        ]
        self.assertEqual(max(fits, default=0), len(taken))

    @given(logs, st.data())
    def test_between_includes_both_ends(self, log: Log, data: st.DataObject) -> None:
        """Both ends included; nothing where they cross."""
        first = data.draw(st.integers(log.first_index, log.last_index + 1))
        last = data.draw(st.integers(first - 1, log.last_index))
        self.assertEqual(list(range(first, last + 1)), [item.index for item in log.between(first, last)])

    @given(st.lists(st.integers(0, 300), max_size=10), st.integers(0, 12), st.integers(0, 12), st.integers(0, 2000))
    def test_entries_are_kept_up_to_both_limits(
        self, sizes: list[int], snapshot_index: int, entries_count: int, size_bytes: int
    ) -> None:
        """As many as fit both limits are kept behind a snapshot, counted from its end."""
        entries = [entry(index, 1, size) for index, size in enumerate(sizes, 1)]
        log = Log(ORIGIN, entries)
        end = min(snapshot_index, len(sizes))
        kept = 0
        while kept < min(entries_count, end) and size_of(entries[end - kept - 1 : end]) <= size_bytes:
            kept += 1
        self.assertEqual(end - kept + 1, log.first_index_to_keep(snapshot_index, entries_count, size_bytes))

    def test_compacted_and_missing_entries_are_different_errors(self) -> None:
        """What is compacted and what is not there yet are told apart."""
        log = log_of(2, 2, base=EntryId(1, 5))
        self.assertEqual(1, log.term_at(5))
        with self.assertRaises(Compacted):
            log.entry_at(5)
        with self.assertRaises(Compacted):
            log.term_at(4)
        with self.assertRaises(IndexError):
            log.term_at(8)

    def test_append_refuses_gaps_and_falling_terms(self) -> None:
        """A log that is not one stops the node."""
        for wrong in (entry(4, 2), entry(2, 2), entry(3, 1)):
            with self.subTest(wrong=wrong), self.assertRaises(InvariantBroken):
                log_of(1, 2).append(wrong)

    def test_truncate_and_read_outside(self) -> None:
        """To truncate or to send what is not there is a programmer's error."""
        for wrong in (lambda log: log.truncate_from(5), lambda log: log.truncate_from(8), lambda log: log.between(5, 6)):
            with self.subTest(wrong=wrong), self.assertRaises(InvariantBroken):
                wrong(log_of(1, 1, base=EntryId(1, 5)))
        with self.assertRaises(InvariantBroken):
            log_of(1, base=EntryId(1, 5)).slice(5, 1, 1)


class EntryTests(TestCase):
    """The order of entry ids."""

    @pytest.mark.scenario("E7")
    def test_the_later_term_then_the_longer_log_is_more_up_to_date(self) -> None:
        """The later term is more up to date; in one term, the longer log (Section 3.6.1)."""
        self.assertEqual(
            [EntryId(1, 9), EntryId(2, 1), EntryId(2, 3), EntryId(3, 2)],
            sorted([EntryId(3, 2), EntryId(2, 3), EntryId(1, 9), EntryId(2, 1)]),
        )


ONE = voters("n1")


STEPS = (
    "append",
    "append",
    "replace",
    "vote",
    "install",
    "hand out",
    "hand out",
    "saved",
    "saved",
    "late saved",
    "hold",
    "compact",
)


class Desk:
    """A log with its `PersistenceTracker`, a simulated disk, and an outbox of messages that wait for a save."""

    def __init__(self) -> None:
        self.log = Log(entries=[first_entry(ONE)])
        self.hard_state = HardState(1)
        self.saving = PersistenceTracker(self.log, self.hard_state)
        self.disk = Disk(self.hard_state, entries=[first_entry(ONE)])
        self.digests: dict[EntryId, int] = {}
        self.outbox = Outbox("n1")
        self.held: list[tuple[HardState, EntryId]] = []
        #: All that was ever on disk: hard states, and last entries (whose ids stand for all before them).
        self.seen: set[object] = {self.hard_state, EntryId(1, 1)}

    def step(self, verb: str, number: int) -> None:
        """Do what a node or its service may do."""
        log, saving = self.log, self.saving
        if verb == "append":
            log.append(new_entry(log.last_index + 1, self.hard_state.term, EntryKind.COMMAND))
        elif verb == "replace" and log.last_index > log.base.index + 1:
            index = log.base.index + 1 + number % (log.last_index - log.base.index)
            self.hard_state = HardState(self.hard_state.term + 1)
            log.truncate_from(index)
            saving.truncated(index)
            log.append(new_entry(index, self.hard_state.term, EntryKind.COMMAND))
        elif verb == "vote":
            self.hard_state = HardState(self.hard_state.term + 1, "n2")
        elif verb == "install" and not saving.is_installing:
            self._install(number)
        elif verb == "hand out":
            save = saving.next_save(self.hard_state)
            if save is not None:
                self.outbox_is_right(save)
        elif verb == "saved" and saving.in_flight is not None:
            self._saved(saving.in_flight)
        elif verb == "late saved":
            assert saving.saved(-number) is None
        elif verb == "hold":
            self.outbox.send_after_save("n2", TimeoutNow(len(self.held) + 1), saving.covering_save_number(self.hard_state))
            self.held.append((self.hard_state, log.last))
        elif verb == "compact":
            log.compact(min(saving.persisted_index, log.base.index + number) + 1)

    def _install(self, number: int) -> None:
        log = self.log
        index = log.base.index + 1 + number % (log.last_index - log.base.index + 2)
        is_continued = index <= log.last_index and number % 2 == 0
        if is_continued:
            snapshot = Snapshot(index, log.term_at(index), ONE)
            keep_suffix = self.saving.submitted_index >= index
            log.compact(index + 1)
        else:
            self.hard_state = HardState(self.hard_state.term + 1)
            snapshot, keep_suffix = Snapshot(index, self.hard_state.term, ONE), False
            log.reset(snapshot.id)
        self.digests[snapshot.id] = 0
        self.saving.installed(Install(snapshot, keep_suffix))

    def outbox_is_right(self, save: Save) -> None:
        assert save.hard_state == self.hard_state

    def _saved(self, save: Save) -> None:
        self.disk.save(save, self.digests)
        assert self.saving.saved(save.number) is save
        self.outbox.saved(save.number)
        last = self.disk.entries[-1].id if self.disk.entries else self.disk.base
        self.seen |= {self.disk.hard_state, last, *(entry.id for entry in self.disk.entries), self.disk.base}

    def check(self, test: TestCase) -> None:
        """The claims, against the disk."""
        persisted_index = self.saving.persisted_index
        test.assertEqual(self.disk.hard_state, self.saving.persisted_hard_state)
        for index in range(self.log.first_index, persisted_index + 1):
            test.assertEqual(self.log.entry_at(index), self.disk.entry_at(index), "persisted, but the disk has another entry")
        if self.saving.is_idle(self.hard_state):
            test.assertEqual((self.log.last_index, self.hard_state), (self.disk.last_index, self.disk.hard_state))
            test.assertEqual(self.log.last_index, persisted_index)
            test.assertEqual(0, self.saving.covering_save_number(self.hard_state))
        for envelope in self.outbox.take():
            hard_state, last = self.held[envelope.message.term - 1]
            test.assertLessEqual(hard_state.term, self.disk.hard_state.term, "a message left before its term was on disk")
            replaced = last not in self.seen and self.disk.hard_state.term > hard_state.term
            test.assertTrue(last in self.seen or replaced, f"a message left before {last} was on disk")


class PersistenceTrackerTests(TestCase):
    """Entries that are replaced during a save (the ABA problem) and similar cases, as examples and as random sequences."""

    @pytest.mark.scenario("L4", "L6", "L22", "L23")
    @given(st.lists(st.tuples(st.sampled_from(STEPS), st.integers(0, 20)), max_size=60))
    def test_never_claims_more_than_the_disk_has(self, steps: list[tuple[str, int]]) -> None:
        """Whatever happens in whatever order, `persisted_index` is a promise that a power cut does not break."""
        desk = Desk()
        for verb, number in steps:
            desk.step(verb, number)
            desk.check(self)
        while not desk.saving.is_idle(desk.hard_state):
            desk.step("hand out", 0)
            desk.step("saved", 0)
            desk.check(self)

    @pytest.mark.scenario("L22")
    def test_a_save_does_not_confirm_entries_that_replaced_its_own(self) -> None:
        """Old entries are handed out, new ones take their place in memory, then the disk says "done" (module docstring)."""
        desk = Desk()
        for verb in ("append", "append", "hand out"):
            desk.step(verb, 0)
        desk.step("replace", 1)
        first = desk.saving.in_flight
        assert first is not None
        desk.saving.saved(first.number)
        self.assertEqual(1, desk.saving.persisted_index)
        second = desk.saving.next_save(desk.hard_state)
        assert second is not None
        self.assertEqual((2, [2]), (second.truncate_from, [entry.index for entry in second.entries]))
        desk.saving.saved(second.number)
        self.assertEqual(2, desk.saving.persisted_index)

    @pytest.mark.scenario("D18")
    def test_two_truncations_before_one_save(self) -> None:
        """The disk must forget from the lower of the two on, whichever came first."""
        for first, second in ((2, 4), (4, 2)):
            with self.subTest(first=first, second=second):
                desk = Desk()
                for _ in range(4):
                    desk.step("append", 0)
                desk.step("hand out", 0)
                desk.step("saved", 0)
                for index in (first, second):
                    while desk.log.last_index < index:
                        desk.step("append", 0)
                    desk.step("replace", index - 1)
                save = desk.saving.next_save(desk.hard_state)
                assert save is not None
                self.assertEqual(2, save.truncate_from)

    @pytest.mark.scenario("L23")
    def test_only_the_save_in_flight_is_confirmed(self) -> None:
        """Only the save on its way can be done."""
        desk = Desk()
        desk.step("append", 0)
        self.assertIsNone(desk.saving.saved(1), "nothing is on its way")
        desk.step("hand out", 0)
        for number in (0, 2, 99):
            self.assertIsNone(desk.saving.saved(number))
        self.assertEqual(1, desk.saving.persisted_index)
        self.assertIsNotNone(desk.saving.saved(1))
        self.assertIsNone(desk.saving.saved(1), "twice")

    def test_one_save_at_a_time(self) -> None:
        """While one is on its way the rest gathers: that is the group commit."""
        desk = Desk()
        desk.step("append", 0)
        desk.step("hand out", 0)
        desk.step("append", 0)
        desk.step("append", 0)
        self.assertIsNone(desk.saving.next_save(desk.hard_state))
        self.assertEqual(2, desk.saving.covering_save_number(desk.hard_state))
        desk.step("saved", 0)
        save = desk.saving.next_save(desk.hard_state)
        assert save is not None
        self.assertEqual([3, 4], [entry.index for entry in save.entries])


THREE = voters("n1", "n2", "n3")


class ConfigurationHistoryTests(TestCase):
    """Which configuration is in force (Section 4.1)."""

    @pytest.mark.scenario("M3", "M4")
    @given(
        st.integers(0, 3),
        st.lists(st.tuples(st.sampled_from(("append", "configure", "truncate", "compact")), st.integers(0, 9)), max_size=30),
    )
    def test_the_history_is_that_of_a_simple_list(self, snapshot_index: int, steps: list[tuple[str, int]]) -> None:
        """After any appends, truncations and compactions: the last configuration at or before an index."""
        floor = snapshot_index
        snapshot = Snapshot(floor, 1, voters("floor")) if floor else None
        twin = {floor: voters("floor") if floor else Configuration()}
        history, last = ConfigurationHistory(snapshot, ()), floor
        for number, (verb, where) in enumerate(steps):
            if verb == "append":
                last += 1
                history.appended(command(last, 1))
            elif verb == "configure":
                last += 1
                twin[last] = voters(f"c{number}")
                history.appended(configuration_entry(last, 1, twin[last]))
            elif verb == "truncate" and last > floor:
                last = floor + where % (last - floor)
                history.truncated(last + 1)
                twin = {index: configuration for index, configuration in twin.items() if index <= last}
            elif verb == "compact" and last > floor:
                floor += 1 + where % (last - floor)
                now = twin[max(index for index in twin if index <= floor)]
                history.compacted(Snapshot(floor, 1, now))
                twin = {floor: now, **{index: configuration for index, configuration in twin.items() if index > floor}}
            self.assertEqual((max(twin), twin[max(twin)]), (history.current_index, history.current))
            for index in range(floor, last + 1):
                self.assertEqual(twin[max(known for known in twin if known <= index)], history.at(index))
            ordered = sorted(twin)
            self.assertEqual(twin[ordered[-2 if len(ordered) > 1 else -1]], history.previous)

    def test_configurations_before_the_snapshot_are_unknown(self) -> None:
        """What the snapshot replaced is not known, and cannot be fallen back on."""
        history = ConfigurationHistory(Snapshot(5, 1, THREE), ())
        with self.assertRaises(IndexError):
            history.at(4)
        with self.assertRaises(InvariantBroken):
            history.truncated(5)
        history.reset(Snapshot(9, 2, voters("n9")))
        self.assertEqual((9, voters("n9")), (history.current_index, history.current))

    def test_kept_entries_below_the_snapshot(self) -> None:
        """The log may reach back behind the snapshot; what it says there is in the snapshot already."""
        history = ConfigurationHistory(Snapshot(5, 1, THREE), [configuration_entry(4, 1, voters("old")), command(5, 1)])
        self.assertEqual((5, THREE), (history.current_index, history.current))
