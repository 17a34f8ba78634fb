"""What arrives together with the close of a mirror no longer changes it."""

from dataclasses import dataclass
from unittest.mock import patch

from hraft.client.errors import Closed
from hraft.client.watch_stream import WatchStream
from hraft.kv.commands import Set, SetMany
from tests.client.client_cases import ClientTestCase


@dataclass
class Settings:
    size: int = 0


def closing_after(owner, name, mirror):
    """Close the mirror between the end of a coroutine method and the next step of its caller."""
    method = getattr(owner, name)

    async def call_and_close(*arguments, **options):
        result = await method(*arguments, **options)
        mirror.close()
        return result

    return patch.object(owner, name, call_and_close)


class ClosingTests(ClientTestCase):
    def begun(self, **options):
        return self.done(self.client.mirror("web/", **options).__aenter__())

    def test_a_change_is_not_applied(self):
        mirror = self.begun()
        with closing_after(WatchStream, "_read_line", mirror):
            self.cluster.apply(Set(b"web/size", b"1"))  # The read of this one began before the patch.
            self.cluster.apply(Set(b"web/size", b"2"))
        self.assertEqual((["size"], "1", 1), (list(mirror), mirror["size"].text, mirror.revision))

    def test_a_reading_is_not_taken(self):
        mirror = self.begun()
        self.cluster.streams[0].protocol.dataReceived = lambda _: None
        self.cluster.apply(Set(b"web/size", b"1"))
        with closing_after(mirror._slot.synchronizer, "_read", mirror):
            self.fails(Closed, mirror.sync())
        self.assertEqual(([], 0), (list(mirror), mirror.revision))

    def test_sync_does_not_convert_the_keys_that_were_waiting(self):
        self.cluster.apply(SetMany(tuple((b"web/unknown%d" % number, b"1") for number in range(101))))
        settings = self.begun(model=Settings)
        settings._slot.synchronizer._cooldown_until = 10
        self.cluster.apply(Set(b"web/size", b"1"))
        with closing_after(settings._slot.synchronizer, "_fetch_position", settings):
            self.fails(Closed, settings.sync())
        self.assertEqual(0, settings.value.size)
