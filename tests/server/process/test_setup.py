"""The process of a node: its end, its memory, its open files and its reactor."""

import gc
import platform
import subprocess
import sys

import pytest
from twisted.internet.selectreactor import SelectReactor
from twisted.trial.unittest import SynchronousTestCase

from hraft.kv.history import Event
from hraft.kv.records import Record
from hraft.raft.codec import new_entry
from hraft.raft.types import EntryKind
from hraft.server.process.setup import files_count
from tests.support.requirements import needs

pytestmark = pytest.mark.edge


class EndingTests(SynchronousTestCase):
    """`end_at_once` ends the process after a fatal error, such as a disk failure."""

    def test_end_at_once(self) -> None:
        """One line on stderr, a status that is not 0, and no other code runs."""
        script = (
            "import atexit; from hraft.server.process.fatal_exit import end_at_once; "
            "atexit.register(print, 'ran'); end_at_once('the disk failed')"
        )
        done = subprocess.run([sys.executable, "-c", script], timeout=120, capture_output=True)
        self.assertEqual((1, b"hraft: the disk failed\n", b""), (done.returncode, done.stderr, done.stdout))

    @pytest.mark.scenario("O7")
    def test_end_at_once_with_a_full_pipe(self) -> None:
        """A full pipe must not keep a node alive whose disk has failed."""
        script = (
            "import os; from hraft.server.process.fatal_exit import end_at_once\n"
            "reading, writing = os.pipe(); os.set_blocking(writing, False)\n"
            "try:\n    while os.write(writing, bytes(4096)): pass\nexcept BlockingIOError: pass\n"
            "os.set_blocking(writing, True); os.dup2(writing, 2); end_at_once('the disk failed')"
        )
        self.assertEqual(1, subprocess.run([sys.executable, "-c", script], timeout=120).returncode)

    def test_end_at_once_where_the_log_has_stderr(self) -> None:
        """twist writes its log there, so the reason is in it already."""
        script = (
            "import io, sys; from hraft.server.process.fatal_exit import end_at_once; "
            "sys.stderr = io.StringIO(); end_at_once('full')"
        )
        done = subprocess.run([sys.executable, "-c", script], timeout=120, capture_output=True)
        self.assertEqual((1, b"hraft: full\n"), (done.returncode, done.stderr))


#: Ways in which the last words cannot be written: each is a statement before `end_at_once`.
HOPELESS = {
    "stderr is closed": "os.close(2)",
    "stderr was closed at the start": "sys.__stderr__ = None",
    "stderr is a full disk": "os.dup2(os.open('/dev/full', os.O_WRONLY), 2)",
    "nobody reads stderr any more": "reading, writing = os.pipe(); os.close(reading); os.dup2(writing, 2)",
    "the log fails": "def finish_log(seconds): raise OSError(5, 'Input/output error')",
    "no thread can be started": "threading.Thread.start = lambda thread: 1 / 0",
    "the disk of the log hangs": "fatal_exit.EXIT_FLUSH_SECONDS = 0.01; finish_log = lambda seconds: threading.Event().wait()",
}


@pytest.mark.parametrize("hopeless", HOPELESS.values(), ids=HOPELESS)
def test_process_ends_although_handlers_fail(hopeless: str) -> None:
    """A node whose disk failed must end, or its supervisor never starts it again."""
    script = (
        "import os, sys, threading; from hraft.server.process import fatal_exit; finish_log = lambda seconds: None\n"
        f"{hopeless}\nfatal_exit.end_at_once('the disk failed', finish_log)"
    )
    assert subprocess.run([sys.executable, "-c", script], timeout=120, stderr=subprocess.DEVNULL).returncode == 1


def test_sighup_before_the_reactor_runs() -> None:
    """A node may read its log for seconds before it runs the reactor; logrotate must not end it then."""
    script = (
        "import os, signal; from twisted.internet import reactor; from hraft.server.process.setup import reload_on_hangup\n"
        "def reload(): print('reloaded', flush=True); reactor.stop()\n"
        "reload_on_hangup(reactor, reload); os.kill(os.getpid(), signal.SIGHUP); reactor.run()"
    )
    done = subprocess.run([sys.executable, "-c", script], timeout=120, capture_output=True)
    assert (done.returncode, done.stdout) == (0, b"reloaded\n")


class MemoryTests(SynchronousTestCase):
    """Full collections of garbage are pauses for every client: they may not grow with what a node holds."""

    def test_garbage_collection_skips_objects_of_the_start(self) -> None:
        """Otherwise each full collection spends tens of milliseconds on modules and classes that are never freed."""
        script = (
            "import gc, hraft.server.tap; from hraft.server.process.setup import freeze_startup_objects\n"
            "freeze_startup_objects()\n"
            "print(gc.get_freeze_count() > 10_000, len(gc.get_objects()) < 1000, gc.get_threshold()[:2])"
        )
        done = subprocess.run([sys.executable, "-c", script], check=True, capture_output=True, text=True, timeout=120)
        self.assertEqual("True True (4000, 10)", done.stdout.strip())

    @needs("glibc", platform.libc_ver()[0] == "glibc", "other C libraries have no such habit")
    def test_free_memory_is_returned_to_the_system(self) -> None:
        """Otherwise a node would keep the memory of its log forever, after a snapshot has replaced the log."""
        script = (
            "from pathlib import Path; from hraft.server.process.setup import configure_malloc; configure_malloc()\n"
            "def pages(): return int(Path('/proc/self/statm').read_text().split()[1])\n"
            "bytes(1 << 20); before, log, state = pages(), [], []\n"
            "for _ in range(200): log.append(b'x' * 250_000); state.append(bytes(2_000))\n"
            "filled = pages(); log.clear(); print((pages() - before) * 5 < filled - before)"
        )
        done = subprocess.run([sys.executable, "-c", script], check=True, capture_output=True, text=True, timeout=60)
        self.assertEqual("True", done.stdout.strip())

    def test_garbage_collection_skips_entries_and_records(self) -> None:
        """Entries, records and events are nothing for the collector, so that a full collection does not visit them either."""
        entry, record = new_entry(1, 1, EntryKind.COMMAND, b"1"), Record(b"v", 1, 1, 1)
        for each in (entry, entry.id, record, Event(b"k", record, None, 1)):
            self.assertFalse(gc.is_tracked(each), each)


class FilesTests(SynchronousTestCase):
    """How many files may be open decides how many clients a node can take."""

    def limits_after(self, wanted_count: int, soft: int, hard: int) -> list[int]:
        """Return the usable files and the soft and hard limits after `raise_open_files_limit`.

        This runs in a subprocess, because a lowered hard limit cannot be raised again.
        """
        code = (
            "import resource, sys; from hraft.server.process.setup import files_count\n"
            "from hraft.operating_system.processes import raise_open_files_limit\n"
            "from twisted.internet.task import Clock\n"
            f"resource.setrlimit(resource.RLIMIT_NOFILE, ({soft}, {hard})); raise_open_files_limit({wanted_count})\n"
            "print(files_count(Clock()), *resource.getrlimit(resource.RLIMIT_NOFILE))"
        )
        done = subprocess.run([sys.executable, "-c", code], check=True, capture_output=True, text=True, timeout=120)
        return [int(word) for word in done.stdout.split()]

    def test_the_soft_limit_is_raised_as_far_as_needed(self) -> None:
        """Up to the hard one; never lowered."""
        self.assertEqual([300, 300, 400], self.limits_after(300, 200, 400))
        self.assertEqual([400, 400, 400], self.limits_after(500, 200, 400))
        self.assertEqual([350, 350, 400], self.limits_after(300, 350, 400))

    def test_select_sees_no_more_than_1024(self) -> None:
        """A client beyond would end that reactor's loop."""
        reactor = SelectReactor.__new__(SelectReactor)
        self.assertLessEqual(files_count(reactor), 1024)
