"""The mirror of a child process begins with what that of its parent shows."""

from dataclasses import dataclass

from hraft.kv.commands import Delete, Set, SetMany
from tests.client.client_cases import ClientTestCase


@dataclass
class Settings:
    first: int = 0
    second: int = 0


class InheritanceTests(ClientTestCase):
    def setUp(self):
        super().setUp()
        self.cluster.apply(Set(b"web/first", b"1"))
        self.changes = []

    def parent(self, **options):
        mirror = self.done(self.client.mirror("web/", **options).__aenter__())
        self.addCleanup(mirror.close)
        return mirror

    def child(self, parent, **options):
        mirror = self.new_client().mirror("web/", on_change=self.changes.append, **options)
        self.addCleanup(mirror.close)
        mirror._slot.synchronizer.inherit(parent._slot.synchronizer)
        return mirror

    def reported(self):
        return [[(e.previous and e.previous.text, e.record and e.record.text) for e in each.events] for each in self.changes]

    def test_it_has_the_keys_and_their_age_and_reports_the_difference_later(self):
        parent = self.parent()
        parent.close()
        self.cluster.advance(100)
        self.cluster.apply(Set(b"web/first", b"2"))
        child = self.child(parent)
        self.assertEqual("1", child["first"].text)
        self.assertEqual(100, child.age_seconds)
        child._slot.synchronizer.start()
        self.cluster.advance(0)
        self.assertEqual([[("1", "2")]], self.reported())
        self.assertEqual(0, child.age_seconds)

    def test_a_fork_in_the_middle_of_a_change_has_the_state_before_it(self):
        parent, children = self.parent(model=Settings), []
        read = parent._slot.synchronizer._reader.read
        parent._slot.synchronizer._reader.read = lambda *arguments: (
            children.append(self.child(parent, model=Settings)) or read(*arguments)
        )
        self.cluster.apply(Set(b"web/first", b"2"))
        self.assertEqual(Settings(1), children[0].value)
        children[0]._slot.synchronizer.start()
        self.cluster.advance(0)
        self.assertEqual(Settings(2), children[0].value)
        self.assertEqual([[("1", "2")]], self.reported())

    def test_it_has_the_last_good_value_and_reports_the_difference_from_that(self):
        parent = self.parent(model=Settings)
        self.cluster.apply(SetMany(((b"web/first", b"2"), (b"web/second", b"wrong"))))
        child = self.child(parent, model=Settings)
        self.assertEqual(("web/second",), child.error.keys)
        child._slot.synchronizer.start()
        self.cluster.advance(0)
        self.assertEqual(Settings(1), child.value)
        self.cluster.apply(Delete(b"web/second"))
        self.assertEqual([[("1", "2")]], self.reported())

    def test_an_inherited_error_ends_if_the_store_has_the_good_keys_again(self):
        parent = self.parent(model=Settings)
        self.cluster.apply(Set(b"web/second", b"wrong"))
        child = self.child(parent, model=Settings)
        self.cluster.apply(Delete(b"web/second"))
        child._slot.synchronizer.start()
        self.cluster.advance(0)
        self.assertIsNone(child.error)
