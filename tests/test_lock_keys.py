"""Which keys are locks, and how their holders are described."""

import msgspec
import pytest

from hraft.lock_keys import LockHolder, lock_of, read_holder

ADA = LockHolder("web1", "ada", "backup.sh", 4711, 1798761599.9, "")


def test_a_holder_in_one_line() -> None:
    """The time is in UTC, because readers may be elsewhere."""
    assert str(ADA) == "ada on web1: backup.sh (process 4711), since 2026-12-31 23:59:59 UTC"
    described = msgspec.structs.replace(ADA, description="release 4.2", since_seconds=0.0)
    assert str(described) == "ada on web1: release 4.2 (backup.sh, process 4711)"


def test_other_values() -> None:
    """Clients of hraft 0.1 store nothing, a leader stores what it proclaims, and anyone can store anything."""
    for value, words in (
        (b"", "another client"),
        (b"worker-7", "worker-7"),
        (b'{"host":""}', '{"host":""}'),
        (b'{"host":7}', '{"host":7}'),
        (b'{"id":"worker-7"}', '{"id":"worker-7"}'),
        (b"\xff\x1b[31m", "\ufffd\\x1b[31m"),
    ):
        assert str(read_holder(value)) == words


def test_texts_of_others_stay_text() -> None:
    """They cannot control a terminal, add lines to a log, or fill a page."""
    holder = read_holder(msgspec.json.encode(LockHolder("a\nb", "\x1b[31m", "x" * 9_000, 1, 1e300, "\u202e")))
    assert len(str(holder)) < 500
    assert str(holder).isprintable()
    assert str(holder).startswith(r"\x1b[31m on a\nb: \u202e (x")


@pytest.mark.parametrize(
    ("key", "lock"),
    [
        (b"jobs/lock-000000000000001f", (b"jobs", "lock")),
        (b"a/b/leader-000000000000001f", (b"a/b", "election")),
        (b"jobs/1f", (b"jobs", "lock")),  # etcdctl lock jobs
        (b"/locks/jobs", (b"/locks/jobs", "lock")),  # python-etcd3
        (b"/service/batman/leader", (b"/service/batman", "election")),  # Patroni
        (b"jobs/lock-0000000000000020", None),
        (b"jobs/20", None),
        (b"services/web/10.0.0.1", None),
        (b"1f", None),
    ],
)
def test_which_keys_are_locks(key: bytes, lock: tuple[bytes, str] | None) -> None:
    """The key of a client in a queue ends with its own lease."""
    assert lock_of(key, 0x1F) == lock
