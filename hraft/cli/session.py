"""Runs a subcommand with a client, prints its results, and turns errors into exit codes.

Each error is one line on stderr. Imports take most of the time of a short command, so Twisted and cryptography are only imported
where they are needed.
"""

from __future__ import annotations

import json
import os
import signal
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import wraps
from threading import Event, Thread
from typing import Any, NoReturn, TypeAlias

import click

from hraft import errors, limits
from hraft.cli.printing import BROKEN_PIPE, Printing, complain, discard
from hraft.client.client import Client
from hraft.client.credentials import Credentials, read_credentials
from hraft.client.drivers.blocking import BlockingDriver, run
from hraft.client.drivers.tls import TlsFiles
from hraft.client.errors import (
    BadResponse,
    ClientError,
    Compacted,
    ConditionFailed,
    Forbidden,
    KeyNotFound,
    LeaseLost,
    LockLost,
    LockTimeout,
    LoginNeeded,
    OutcomeUnknown,
    Refused,
    Unavailable,
)
from hraft.client.results import ClusterView
from hraft.client.routing.caller import FULL_NODE_CODES, Caller
from hraft.client.routing.urls import parse_endpoint
from hraft.errors import BadUserFile, HraftError, printable

# --- credentials ------------------------------------------------------------------------------------
#
# They come from files, the environment or a prompt. Other users of the machine can read the command line.


def credentials_of(user: str | None, password_file: str | None, token_file: str | None) -> Credentials | None:
    """Return the credentials for requests, or None without any. Raises BadUserFile."""
    if user is not None and token_file is not None:
        raise BadUserFile("use either --user with a password or --token-file with a token")
    if user is not None:
        if ":" in user:
            raise BadUserFile("--user takes a name without a colon; pass the password with --password-file or HRAFT_PASSWORD")
        if password_file is not None:
            return Credentials._of_password_file(user, password_file, "--password-file")
        return Credentials.of_password(user, _password(user))
    if password_file is not None:
        raise BadUserFile("--password-file requires --user")
    if token_file is not None:
        return read_credentials(token_file, "--token-file")
    return Credentials.from_environment()


def _password(user: str) -> str:
    password = os.environ.get("HRAFT_PASSWORD")
    if password is not None:
        return password
    if not sys.stdin.isatty():
        raise BadUserFile(f"the password of {user!r} is missing: set HRAFT_PASSWORD, or use --password-file")
    return str(click.prompt(f"Password of {user}", hide_input=True, err=True))


# --- session ----------------------------------------------------------------------------------------


NO, USAGE, UNAVAILABLE, UNKNOWN, REFUSED, LOST, NOT_ALLOWED = 1, 2, 3, 4, 5, 6, 7
#: The first matching type determines the exit code.
_EXIT_CODES: tuple[tuple[type[BaseException], int], ...] = (
    (ConditionFailed, NO),
    (KeyNotFound, NO),
    (LockTimeout, NO),
    (LeaseLost, LOST),
    (LockLost, LOST),
    (OutcomeUnknown, UNKNOWN),
    (LoginNeeded, NOT_ALLOWED),
    (Forbidden, NOT_ALLOWED),
    (Refused, REFUSED),
    (Unavailable, UNAVAILABLE),
    (errors.BadAddress, USAGE),
    (errors.CertificateUnusable, USAGE),
    (errors.BadUserFile, USAGE),
    (errors.LogCorrupted, NO),
    (errors.Compacted, NO),
    (errors.HraftError, REFUSED),
    (OSError, REFUSED),
)

Body: TypeAlias = Callable[[Client], Coroutine[Any, Any, Any]]
Runner: TypeAlias = "Callable[[Session, Credentials | None, Body], Any]"

#: Advice for errors whose reason is often the command line.
CHECK_ENDPOINTS = "check --endpoints or HRAFT_ENDPOINTS, and whether the nodes are running"
_CHECK_CERTIFICATES = "check --cacert, --cert and --key"
_MAKE_ROOM = "try again later, or give the nodes room for more clients: docs/operating.md#many-programs"
_PASS_CREDENTIALS = "pass --user or --token-file"


class Session:
    """The context of a subcommand: the global options and the output."""

    #: What the client of the running body calls with: for its clock, its last node, and requests that have no method.
    caller: Caller

    def __init__(
        self,
        printing: Printing,
        endpoints: str,
        timeout_seconds: float,
        cacert: str | None = None,
        cert: str | None = None,
        key: str | None = None,
        user: str | None = None,
        password_file: str | None = None,
        token_file: str | None = None,
    ) -> None:
        self.printing = printing
        self.endpoints = endpoints
        self.timeout_seconds = timeout_seconds
        self.cacert = cacert or None
        self.cert = cert or None
        self.key = key or None
        self.user = user
        self.password_file = password_file
        self.token_file = token_file
        #: The maximum time for the response of one node.
        self.node_timeout_seconds = limits.CLIENT_TIMEOUT_SECONDS
        #: Time without a response after which the command prints which node does not respond.
        self.silence_seconds = 1.0
        #: The credentials in the requests. Set before the first request.
        self.credentials: Credentials | None = None

    def set_option(self, name: str, value: Any) -> None:
        """Set a global option that follows the subcommand."""
        setattr(self.printing if name == "is_json" else self, name, value)

    def run(self, body: Body, runner: Runner | None = None) -> Any:
        """Return the result of `body(client)`. If it fails, end the process with the exit code of the error.

        A body that waits for Deferreds needs the runner `hraft.cli.reactor.run_in_reactor`.
        """
        try:
            return self.outcome_of(body, runner or run_blocking)
        except BrokenPipeError:
            self.hang_up()
        except (errors.HraftError, ValueError, OSError) as error:
            self.fail(error)

    def outcome_of(self, body: Body, runner: Runner) -> Any:
        """Return the result of `body(client)`, or raise its exception."""
        credentials = credentials_of(self.user, self.password_file, self.token_file)
        self.credentials = credentials
        return runner(self, credentials, body)

    def adopt(self, client: Client) -> None:
        """Make `caller` that of this client. Each runner calls this before the body."""
        self.caller = client._caller
        self.caller.log.is_enabled = False

    def check_silence(self, caller: Caller) -> float | None:
        """Print which node does not respond if a call has been waiting for `silence_seconds`.

        Return the time in seconds until the next check, or None if the message was printed.
        """
        waiting_since = caller.waiting_since
        waited_seconds = 0.0 if waiting_since is None else caller.driver.seconds() - waiting_since
        if waited_seconds < self.silence_seconds:
            return self.silence_seconds - waited_seconds
        if not self.printing.is_json:
            reason = caller.last_error or f"{caller.last_url}: no response yet"
            left_seconds = max(0.0, caller.waiting_until - caller.driver.seconds())
            trying = "still trying" if left_seconds == float("inf") else f"trying for {left_seconds:.0f} s more"
            complain(f"hraft: {printable(reason)}; {trying}")
        return None

    def hang_up(self) -> NoReturn:
        """Exit as after SIGPIPE, because the reader of stdout has closed the pipe."""
        discard(sys.stdout)
        sys.exit(BROKEN_PIPE)

    def fail(self, error: Exception, advice: str = "") -> NoReturn:
        """Print an error, and exit with its exit code. `advice` replaces the usual one."""
        code = next((code for kind, code in _EXIT_CODES if isinstance(error, kind)), USAGE)
        detail = " ".join((errors.in_words(error) if isinstance(error, OSError) else str(error)).split())
        if advice:
            detail += f"; {advice}"
        elif isinstance(error, Unavailable) and isinstance(error.__cause__, Refused) and error.__cause__.code in FULL_NODE_CODES:
            detail += f"; {_MAKE_ROOM}"
        elif isinstance(error, (Unavailable, BadResponse)) and "503 split brain: " not in detail:  # That has its own advice.
            detail += f"; {_CHECK_CERTIFICATES if 'certificate' in detail else CHECK_ENDPOINTS}"
        elif isinstance(error, LoginNeeded) and self.credentials is None:
            detail = f"authentication required: {_PASS_CREDENTIALS}"
        elif isinstance(error, LoginNeeded) and self.credentials is not None and self.credentials._doubt:
            detail += f"; {self.credentials._doubt}"
        if self.printing.is_json:
            code_name = error.code if isinstance(error, Refused) else ""
            document: dict[str, object] = {"error": code_name or type(error).__name__, "detail": detail}
            if isinstance(error, Compacted):
                document["oldest_revision"] = error.oldest_revision
            complain(json.dumps(document))
        else:
            complain(f"hraft: {errors.printable(detail)}")
        sys.exit(code)


def run_blocking(session: Session, credentials: Credentials | None, body: Body) -> Any:
    """Return the result of `body(client)`, or raise its exception. Needs neither a reactor nor an event loop."""
    driver = BlockingDriver(TlsFiles(session.cacert, session.cert, session.key))
    client = Client(
        driver,
        session.endpoints,
        timeout_seconds=session.node_timeout_seconds,
        deadline_seconds=session.timeout_seconds,
        credentials=credentials,
    )
    session.adopt(client)
    is_done = Event()

    def report_silence() -> None:
        seconds = session.check_silence(session.caller)
        while seconds is not None and not is_done.wait(seconds):
            seconds = session.check_silence(session.caller)

    with _ending_at_signals():
        Thread(target=report_silence, daemon=True).start()
        try:
            result = run(body(client))
        except Exception:
            run(client.close())
            raise
        finally:
            # At a signal the client is not closed, because that waits for a response. Its session expires.
            is_done.set()
        run(client.close())
    return result


@contextmanager
def _ending_at_signals() -> Iterator[None]:
    """End the process with exit code 128 + N at signal N, after the `finally` blocks. A second signal ends it at once."""
    handlers = {number: signal.getsignal(number) for number in terminating_signals()}

    def end(number: int, _: object) -> NoReturn:
        for each in handled:
            signal.signal(each, signal.SIG_DFL)
        sys.exit(128 + number)

    # Ignored signals stay ignored, as `nohup` requires.
    handled = [number for number, handler in handlers.items() if handler in (signal.SIG_DFL, signal.default_int_handler)]
    for number in handled:
        signal.signal(number, end)
    try:
        yield
    finally:
        for number in handled:
            signal.signal(number, handlers[number])


def terminating_signals() -> list[int]:
    """Return the signals that end a process, except for those that a crash causes."""
    others = ("KILL", "STOP", "TSTP", "TTIN", "TTOU", "CONT", "CHLD", "URG", "WINCH", "INFO", "PIPE")
    defects = ("SEGV", "BUS", "FPE", "ILL", "ABRT", "TRAP", "SYS", "EMT")
    excluded = {getattr(signal, f"SIG{name}", None) for name in (*others, *defects)}
    # getsignal() is None for a handler that Python has not set.
    return [number for number in signal.valid_signals() - excluded if signal.getsignal(number) is not None]


pass_session = click.make_pass_decorator(Session)


# --- for several subcommands ------------------------------------------------------------------------


def bytes_of(text: str) -> bytes:
    """Return the bytes of a command line argument, which may be invalid UTF-8."""
    return text.encode("utf-8", "surrogateescape")


def offline(function: Callable[..., None]) -> Callable[..., None]:
    """Wrap a subcommand, and report an unusable directory as one line on stderr with an exit code."""

    @wraps(function)
    def guarded(session: Session, *arguments: Any, **options: Any) -> None:
        try:
            function(session, *arguments, **options)
        except BrokenPipeError:
            session.hang_up()
        except (HraftError, OSError) as error:
            session.fail(error)

    return guarded


async def is_without_leader(client: Client, session: Session) -> bool:
    """Return whether one of the endpoints responds, and none of them knows a leader."""
    views = [view for url in listed_urls(session) if (view := await view_at(client, url)) is not None]
    return bool(views) and all(view.leader_id is None for view in views)


def listed_urls(session: Session) -> list[str]:
    return [parse_endpoint(text) for text in session.endpoints.split(",") if text.strip()]


async def view_at(client: Client, url: str | None) -> ClusterView | None:
    try:
        return None if url is None else await client.cluster(url)
    except ClientError:
        return None
