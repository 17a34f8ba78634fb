"""Starts the `hraft` command, also as `python -m hraft`. It is small, so that Ctrl-C works during nearly all of the start."""

import atexit
import gc
import signal
import sys


def main() -> None:
    """Run the command."""
    try:
        _run()
    except ModuleNotFoundError as error:
        if (error.name or "").partition(".")[0] not in ("click", "twisted", "treq"):
            raise
        sys.exit(f"the hraft command needs the module {error.name!r}, which is missing: install hraft again without --no-deps")


def _run() -> None:
    if sys.argv[1:2] == ["serve"]:
        from hraft.serve import serve

        serve(sys.argv[2:])
        return
    # A third of the CPU time of `hraft get` would be garbage collection, although imports create no garbage.
    gc.set_threshold(100_000)
    atexit.register(gc.freeze)
    # Python would print a traceback for Ctrl-C during the imports. If the signal is ignored, it stays ignored.
    is_heard = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if is_heard:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    from hraft.cli import main as command

    if is_heard:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    command(prog_name="hraft")


if __name__ == "__main__":
    main()
