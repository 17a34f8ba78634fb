"""The file of a cache is private, is replaced as a whole, and has one writer at a time."""

import errno
import os
import stat
from concurrent.futures import ThreadPoolExecutor

import pytest

from hraft.client.drivers import disk
from hraft.client.drivers.disk import RealDisk
from tests.support.requirements import needs_linux, needs_posix


@pytest.fixture
def path(tmp_path, monkeypatch):
    monkeypatch.setattr(disk, "fsync", lambda descriptor: None)
    return tmp_path / "cache"


def write(path, content):
    RealDisk().update(str(path), lambda old: content)


def names(path):
    return sorted(each.name for each in path.parent.iterdir())


@pytest.mark.parametrize("umask", [0, 0o777])
@needs_posix
def test_the_mode_is_0600_with_any_umask(path, umask):
    path.touch(0o644)
    before = os.umask(umask)
    try:
        write(path, b"new")
    finally:
        os.umask(before)
    assert [0o600, 0o600] == [stat.S_IMODE(each.stat().st_mode) for each in path.parent.iterdir()]


def test_the_new_content_is_synced_before_it_replaces_the_old(path, monkeypatch):
    write(path, b"old")
    seen = []
    monkeypatch.setattr(disk, "fsync", lambda descriptor: seen.append((os.fstat(descriptor).st_size, path.read_bytes())))
    write(path, b"newer")
    assert [(5, b"old")] == seen


def test_a_full_disk_leaves_the_old_file_and_no_other(path, monkeypatch):
    def fail(descriptor):
        raise OSError(errno.ENOSPC, "full")

    write(path, b"old")
    monkeypatch.setattr(disk, "fsync", fail)
    with pytest.raises(OSError, match="full"):
        write(path, b"new")
    assert b"old" == path.read_bytes()
    assert ["cache", "cache.lock"] == names(path)


def test_the_file_of_a_killed_writer_is_removed(path):
    path.with_suffix(".new").write_bytes(b"the half of a long file")
    write(path, b"new")
    assert b"new" == path.read_bytes()
    assert ["cache", "cache.lock"] == names(path)


@needs_posix
def test_a_symbolic_link_stays(path):
    link = path.with_name("link")
    link.symlink_to(path)
    write(link, b"new")
    assert b"new" == path.read_bytes()


@needs_posix
def test_a_pipe_is_neither_read_nor_replaced(path):
    os.mkfifo(path)
    with pytest.raises(OSError, match="not a regular file"):
        RealDisk().read(str(path))
    with pytest.raises(OSError, match="not a regular file"):
        write(path, b"new")
    assert ["cache"] == names(path)


def test_another_thread_cannot_write_meanwhile(path, monkeypatch):
    def change(old):
        with ThreadPoolExecutor(1) as thread, pytest.raises(OSError, match="another writer"):
            thread.submit(write, path, b"second").result()
        return b"first"

    monkeypatch.setattr(disk, "PATIENCE_SECONDS", 0)
    RealDisk().update(str(path), change)
    assert b"first" == path.read_bytes()


@pytest.mark.parametrize("wait", ["fsync", "sleep"])
@needs_linux
def test_a_program_that_daemonizes_during_a_write_keeps_its_new_files(path, monkeypatch, wait):
    """While the writer waits for the disk or for the lock, the program reuses the numbers of all file descriptors."""
    write(path, b"old")
    numbers = []

    def lock(descriptor):
        numbers.append(descriptor)
        if wait == "sleep" and len(numbers) == 1:
            raise BlockingIOError

    def daemonize(argument):
        if wait == "fsync":
            numbers.append(argument)
        for number in numbers:
            os.dup2(log.fileno(), number)

    with path.with_name("log").open("wb") as log, monkeypatch.context() as patch:
        patch.setattr(disk, "lock_for_process", lock)
        patch.setattr(disk, "monotonic", lambda: 0.0)
        patch.setattr(disk, wait, daemonize)
        with pytest.raises(OSError, match="the program has closed the file"):
            write(path, b"new")
    for number in numbers:
        os.write(number, b"x")
        os.close(number)
    assert (b"x" * len(numbers), b"old") == (path.with_name("log").read_bytes(), path.read_bytes())
    write(path, b"new")
    assert b"new" == path.read_bytes()


@needs_linux
def test_a_writer_whose_lock_file_was_closed_does_not_replace_the_cache(path, monkeypatch):
    def daemonize(old):
        os.close(numbers[0])
        return b"new"

    write(path, b"old")
    numbers = []
    monkeypatch.setattr(disk, "lock_for_process", numbers.append)
    with pytest.raises(OSError, match="the program has closed the file"):
        RealDisk().update(str(path), daemonize)
    assert b"old" == path.read_bytes()
