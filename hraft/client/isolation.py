"""The clients without explicit endpoints, and their mirrors, which the pytest plugin moves to the node of each test.

Outside of pytest, they are only listed here when they are created. Their calls never look at this module.
"""

from __future__ import annotations

import os
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol
from weakref import ref

from hraft.client.errors import Closed

if TYPE_CHECKING:
    from pathlib import Path

    from hraft.client.drivers.tls import TlsFiles
    from hraft.client.routing.caller import Caller
    from hraft.client.routing.scope import Scope
    from hraft.client.wire.messages import Request

MOVED = Closed("a test has begun or ended, and hraft_isolate has taken the client from its node")
_PACKAGE = os.path.dirname(os.path.dirname(__file__)) + os.sep


class DefaultEndpoints(str):
    """Endpoints that the program has not chosen."""


class Place(NamedTuple):
    """Where isolated clients are. `url` may have to start the node. `directory` is temporary, and gets the caches."""

    url: Callable[[], str]
    directory: Path
    is_test: bool


class Movable(Protocol):
    """A client or a mirror."""

    @property
    def _scope(self) -> Scope:
        """It has ended if the object is closed."""

    def _move(self) -> None:
        """Begin again at the present place. The scope has ended."""


#: None unless pytest runs with `hraft_isolate`.
place: Place | None = None
#: In the order of their creation, so each client comes before its mirrors.
_listed: dict[ref[Movable], None] = {}
#: Those that belong to the application, and not to one test. If a test closes them, they are open again after it.
_lasting: dict[int, Movable] = {}


# --- for clients ------------------------------------------------------------------------------------


def applies(endpoints: object) -> bool:
    """Return whether a client with these endpoints is isolated now. Then it takes nothing from the environment."""
    return place is not None and (endpoints is None or isinstance(endpoints, DefaultEndpoints))


def present(endpoints: Any) -> Any:
    """Return the endpoints to use in place of these."""
    return DefaultEndpoints(place.url()) if place is not None and applies(endpoints) else endpoints


def tls_files(endpoints: object, cacert: str | None, cert: str | None, key: str | None) -> TlsFiles:
    """Return the files of a client. An isolated one has none: its node has no TLS, and they may exist only in production."""
    from hraft.client.drivers.tls import TlsFiles  # pytest loads this module before gevent can patch `ssl`.

    return TlsFiles(None, None, None, {}) if applies(endpoints) else TlsFiles(cacert, cert, key)


def cache_path(endpoints: object, path: str | None) -> str | None:
    """Return the file to use in place of a mirror's cache. One in the directory of the test is not the application's."""
    if place is None or path is None or not applies(endpoints) or path.startswith(f"{place.directory}{os.sep}"):
        return path
    from hashlib import sha256

    return str(place.directory / f"hraft-{sha256(os.fsencode(path)).hexdigest()[:16]}.cache")


def add(movable: Movable) -> None:
    """List a client without explicit endpoints, or a mirror of one."""
    # The callback runs no Python code, in which an exception of a signal handler would be lost.
    _listed[ref(movable, _listed.pop)] = None
    # Django imports the views during the first test that makes a request.
    if place is not None and (not place.is_test or any(name.startswith("<frozen importlib") for name in _calling_files())):
        _lasting[id(movable)] = movable


def is_lasting(movable: Movable) -> bool:
    """Return whether it belongs to the application, and not to one test."""
    return id(movable) in _lasting


# --- for the plugin ---------------------------------------------------------------------------------


@contextmanager
def moved_to(new: Place) -> Iterator[None]:
    """Isolate the clients at a place during the block. If there was none before, they are closed after it."""
    old = place
    try:
        _move_all(new)
        yield
    finally:
        _move_all(old)


def _move_all(new: Place | None) -> None:
    global place
    is_after_test, place = place is not None and place.is_test, new
    moving = []
    for each in _living():
        if each._scope.reason in (None, MOVED) or (is_after_test and is_lasting(each)):
            moving.append(each)
        else:
            _lasting.pop(id(each), None)
    for each in moving:
        each._scope.end(MOVED)
    if new is not None:
        for each in moving:
            each._move()


def _living() -> list[Movable]:
    return [each for reference in _listed.copy() if (each := reference()) is not None]


def warn_of_calls(url: str, patch: Callable[[object, str, object], object]) -> None:
    """Let the listed clients and blocking mirrors warn if they use another node than this. `patch` sets an attribute."""
    each: Any
    for each in _living():
        if each._scope.reason is not None:
            continue
        if hasattr(each, "begun"):
            patch(each, "begun", partial(_warn_and_call, url, each.follower.caller, each.begun))
        else:
            caller = each._caller
            patch(caller, "call", partial(_warn_of_request, url, caller, caller.call))


def _warn_of_request(url: str, caller: Caller, call: Callable[..., object], request: Request, *more: Any, **options: Any) -> Any:
    # Renewals and mirrors go on in the background, whatever the test does.
    if request.is_write or options.get("scope") in (None, caller.scope):
        return _warn_and_call(url, caller, call, request, *more, **options)
    return call(request, *more, **options)


def _warn_and_call(url: str, caller: Caller, call: Callable[..., object], *arguments: Any, **options: Any) -> Any:
    if url not in (urls := caller.endpoints.urls):
        text = (
            f"this test has hraft_node, but a client that was created before it uses {', '.join(urls)}: "
            "set `hraft_isolate = true` in the configuration of pytest, or pass the endpoints to that client"
        )
        level = next((level for level, name in enumerate(_calling_files(), 1) if not name.startswith(_PACKAGE)), 1)
        warnings.warn(text, stacklevel=level)
    return call(*arguments, **options)


def _calling_files() -> list[str]:
    """Return the file of each frame, from the calling one outwards."""
    from inspect import currentframe
    from traceback import walk_stack

    return [frame.f_code.co_filename for frame, _ in walk_stack(currentframe())][1:]
