"""Nothing of the process reaches the state: not its hash seed, not its set order."""

from unittest import TestCase

from hraft.kv.commands import CloseSession, Compare, DeleteRange, GetRange, Put, RevokeLease, SetMany, Transaction, encode_command
from hraft.kv.store import KeyValueStore


class DeterminismTests(TestCase):
    def test_the_words_of_refusals(self) -> None:
        """Sessions store these texts and count their size.

        If two releases worded one differently, the states of their nodes would diverge permanently.
        """
        every = Compare(b"", "version", ">", 0, b"")
        words = {
            "lease 9 does not exist or has expired": Transaction((), (Put(b"a", b"", 9),)),
            "lease 8 does not exist or has expired": RevokeLease(8),
            "session 7 does not exist or has expired": CloseSession(7),
            "more than 4000 keys would be compared at once; compare fewer": Transaction((every,) * 3),
            "more than 5000 keys would be deleted at once; delete them in parts": Transaction((), (DeleteRange(b"", b""),) * 6),
            "it would compare and read more than 4000 keys or 4194304 bytes; read less, or in parts": Transaction(
                (), (GetRange(b"", b""),) * 3
            ),
        }
        store = KeyValueStore()
        store.apply(1, encode_command(SetMany(tuple((b"%d" % number, b"") for number in range(4_000)))))
        for expected, command in words.items():
            self.assertEqual(expected, getattr(store.apply(2, encode_command(command)), "detail", None))
