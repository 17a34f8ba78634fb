"""Children that end with their parent, the keyboard, and the limits of a process."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import suppress
from threading import Event
from typing import Any

if sys.platform == "win32":
    #: Windows has no signal for one other process. So a child waits for an event, whose name is in this variable.
    _STOP_EVENT = "_HRAFT_STOP_EVENT"
    #: select() takes 512 sockets. The files that a node reserves for its data do not count there.
    _FILES_COUNT = 512 + 64

    class _Child(subprocess.Popen[bytes]):
        stop_event: Any

        def terminate(self) -> None:
            import win32event

            win32event.SetEvent(self.stop_event)

    def start_python(arguments: list[str], environment: dict[str, str], **streams: Any) -> subprocess.Popen[bytes]:
        import win32event

        name = f"hraft-stop-{os.urandom(16).hex()}"
        event, python = win32event.CreateEvent(None, False, False, name), getattr(sys, "_base_executable", sys.executable)
        environment = {**environment, _STOP_EVENT: name}
        if python != sys.executable:
            # The python.exe of a virtual environment only starts another process. multiprocessing avoids it in the same way.
            environment["__PYVENV_LAUNCHER__"] = sys.executable
        child = _Child([python, *arguments], env=environment, creationflags=subprocess.CREATE_NEW_PROCESS_GROUP, **streams)
        child.stop_event = event
        return child

    def wait_for_end_of_parent(parent_id: int) -> None:
        import win32api
        import win32event

        with suppress(win32api.error):  # It has ended already.
            parent = win32api.OpenProcess(win32event.SYNCHRONIZE, False, parent_id)
            stop = win32event.CreateEvent(None, False, False, os.environ.get(_STOP_EVENT))
            while win32event.WaitForMultipleObjects([parent, stop], False, win32event.INFINITE) != win32event.WAIT_OBJECT_0:
                signal.raise_signal(signal.SIGTERM)

    def resume(process: subprocess.Popen[bytes]) -> None:
        pass

    def allow_reading_in_background() -> None:
        pass

    def open_files_limit() -> int:
        return _FILES_COUNT

    def allow_files(wanted_count: int) -> None:
        pass

    def memory_limits_bytes() -> list[int]:
        import win32api

        return [win32api.GlobalMemoryStatusEx()[name] for name in ("TotalPhys", "TotalVirtual")]

else:
    import resource

    _LOOK_SECONDS = 0.2

    def start_python(arguments: list[str], environment: dict[str, str], **streams: Any) -> subprocess.Popen[bytes]:
        """Start this Python as a child that does not get the Ctrl-C which is meant for its parent.

        `terminate` reaches it as SIGTERM, if one of its threads is in `wait_for_end_of_parent`.
        """
        return subprocess.Popen([sys.executable, *arguments], env=environment, start_new_session=True, **streams)

    def wait_for_end_of_parent(parent_id: int) -> None:
        """Return when the process that has started this one has ended."""
        # A pipe would stay open in the forked children of the parent. PR_SET_PDEATHSIG exists only on Linux, and already fires
        # when the thread that started this process ends.
        while os.getppid() == parent_id:
            Event().wait(_LOOK_SECONDS)

    def resume(process: subprocess.Popen[bytes]) -> None:
        """Let a process go on if a signal has suspended it."""
        process.send_signal(signal.SIGCONT)

    def allow_reading_in_background() -> None:
        """Let a read from the terminal fail while this is a background job, instead of suspending the process."""
        signal.signal(signal.SIGTTIN, signal.SIG_IGN)

    def open_files_limit() -> int:
        """Return the number of files and sockets that this process may open."""
        soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        return sys.maxsize if soft == resource.RLIM_INFINITY else soft

    def allow_files(wanted_count: int) -> None:
        """Raise the limit of open files to `wanted_count`, or as far as the system allows."""
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        count = wanted_count if hard == resource.RLIM_INFINITY else min(hard, wanted_count)
        while count > open_files_limit():
            # macOS has a limit below the hard one, and a sandbox may forbid any change.
            with suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (count, hard))
            count //= 2

    def memory_limits_bytes() -> list[int]:
        """Return the memory of the machine, and the limits of this process. A number below 1 is no limit."""
        found = [resource.getrlimit(kind)[0] for kind in (resource.RLIMIT_AS, resource.RLIMIT_DATA)]
        with suppress(ValueError, OSError):
            found.append(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"))
        return found
