"""Treats a `sys.exit` in the application's model as a validation error.

Some settings classes report a wrong value with `sys.exit`, because they were written for a command. In a mirror, one wrong key
would then end every process of a service. But a signal handler may also call `sys.exit` while a model is being built, and that
exit must end the program.
"""

from collections.abc import Callable
from itertools import pairwise
from threading import current_thread, main_thread
from traceback import walk_tb
from types import CodeType


def without_exit[T](call: Callable[[], T]) -> T:
    """Return the result of `call`, which runs code of the application's model. Raise ValueError if that code exits.

    Signal handlers run only in the main thread. There, an exit counts as the model's only if a second call exits at the same
    place. Otherwise SystemExit propagates. It also propagates there if the command line has caused it, as `--help` does.
    """
    try:
        return call()
    except SystemExit as stop:
        if current_thread() is main_thread() and (_is_from_command_line(stop) or _place_of_exit(call) != _place(stop)):
            raise
        if _is_from_command_line(stop):
            raise ValueError("the model exits because of the program's command line, for example after --help") from stop
        if stop.code is None or isinstance(stop.code, int):
            raise ValueError(f"the model raises {type(stop).__name__} without a message") from stop
        raise ValueError(f"the model raises {type(stop).__name__}: {stop.code}") from stop


def _is_from_command_line(stop: SystemExit) -> bool:
    """Return whether the exit is from the argument parser of a `BaseSettings` with `cli_parse_args`, which sees no stored key."""
    packages = (frame.f_globals.get("__name__", "").partition(".")[0] for frame, _ in walk_tb(stop.__traceback__))
    return ("pydantic_settings", "argparse") in pairwise(packages)


def _place_of_exit(call: Callable[[], object]) -> list[tuple[CodeType, int]] | None:
    """Return the place at which `call` exits, or None if the call ends in another way."""
    try:
        call()
    except SystemExit as stop:
        return _place(stop)
    except Exception:
        pass
    return None


def _place(stop: SystemExit) -> list[tuple[CodeType, int]]:
    """Return the functions and line numbers of an exit's traceback, without the function that has caught the exit."""
    return [(frame.f_code, line_number) for frame, line_number in walk_tb(stop.__traceback__)][1:]
