"""Portable functions for child processes that exit with their parent, for terminal input, and for resource limits."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from threading import Event
from typing import Any

if sys.platform == "win32":
    #: The environment variable that passes the name of a Windows event object to a child process. The parent sets the event to
    #: stop the child, because Windows cannot send a signal to a single other process.
    _STOP_EVENT = "_HRAFT_STOP_EVENT"
    #: The limit of open files and sockets on Windows. select() handles at most 512 sockets. The other 64 are the file descriptors
    #: that a node reserves for its data files, which do not count towards the limit of select().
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
            # In a virtual environment, python.exe is only a launcher that starts the real interpreter as another process. Start
            # the real interpreter directly, and pass it the virtual environment in this variable, as multiprocessing does.
            environment["__PYVENV_LAUNCHER__"] = sys.executable
        child = _Child([python, *arguments], env=environment, creationflags=subprocess.CREATE_NEW_PROCESS_GROUP, **streams)
        child.stop_event = event
        return child

    def wait_for_end_of_parent(parent_id: int) -> None:
        import win32api
        import win32event

        with suppress(win32api.error):  # `OpenProcess` fails if the parent has already exited.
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

    def raise_open_files_limit(wanted_count: int) -> None:
        pass

    def memory_limits_bytes() -> list[int]:
        import win32api

        return [win32api.GlobalMemoryStatusEx()[name] for name in ("TotalPhys", "TotalVirtual")]

else:
    import resource

    _LOOK_SECONDS = 0.2

    def start_python(arguments: list[str], environment: dict[str, str], **streams: Any) -> subprocess.Popen[bytes]:
        """Run the current Python interpreter as a child process that does not receive its parent's Ctrl-C.

        Calling `terminate` on the result delivers SIGTERM to the child. On Windows, this works only if one of the child's threads
        is in `wait_for_end_of_parent`.
        """
        return subprocess.Popen([sys.executable, *arguments], env=environment, start_new_session=True, **streams)

    def wait_for_end_of_parent(parent_id: int) -> None:
        """Block until the parent process, whose PID is `parent_id`, has exited."""
        # Poll, because the alternatives are unreliable. A pipe from the parent would be kept open by the parent's forked
        # children. PR_SET_PDEATHSIG exists only on Linux, and fires as soon as the parent's thread that started this process
        # ends.
        while os.getppid() == parent_id:
            Event().wait(_LOOK_SECONDS)

    def resume(process: subprocess.Popen[bytes]) -> None:
        """Resume a process if a signal has suspended it."""
        process.send_signal(signal.SIGCONT)

    def allow_reading_in_background() -> None:
        """Make reads from the terminal fail while this process is a background job.

        By default, such a read would suspend the process.
        """
        signal.signal(signal.SIGTTIN, signal.SIG_IGN)

    def open_files_limit() -> int:
        """Return the number of files and sockets that this process may open."""
        soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        return sys.maxsize if soft == resource.RLIM_INFINITY else soft

    def raise_open_files_limit(wanted_count: int) -> None:
        """Raise the limit of open files to `wanted_count`, or to a lower number if the system does not allow that many."""
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        count = wanted_count if hard == resource.RLIM_INFINITY else min(hard, wanted_count)
        while count > open_files_limit():
            # If the request is refused, retry with half the count. On macOS, the real maximum is below the hard limit, and a
            # sandbox may forbid any change.
            with suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (count, hard))
            count //= 2

    def memory_limits_bytes() -> list[int]:
        """Return the memory limits of this process and the size of the physical memory. A value below 1 means no limit."""
        found = [resource.getrlimit(kind)[0] for kind in (resource.RLIMIT_AS, resource.RLIMIT_DATA)]
        with suppress(ValueError, OSError):
            found.append(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"))
        return found
