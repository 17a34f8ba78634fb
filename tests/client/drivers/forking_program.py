"""Takes the threads of a BlockingClient through all that they do, and prints the work that a fork could have met half done.

It runs in a new interpreter, where nothing is imported yet. Its arguments are the kind of model and the path of a cache.
It damages HRAFT_CACERT.
"""

import json
import os
import sys
import threading
from queue import SimpleQueue

from hraft import BlockingClient
from hraft.client.drivers import forks

found = set()
#: Some imports cannot be made in advance. A fork must wait for them.
may_import = False


def note(what):
    awaited = [thread for thread, *_ in forks._work.copy().values()]
    if threading.get_ident() != threading.main_thread().ident and threading.get_ident() not in awaited:
        found.add(f"{what} does not delay a fork")


def audit(event, arguments):
    if event == "import" and threading.get_ident() != threading.main_thread().ident:
        note(f"import {arguments[0]}")
        if not may_import:
            found.add(f"import {arguments[0]}")
    elif event in ("socket.getaddrinfo", "open"):
        note(event)


def profile(frame, event, function):
    if event == "c_call" and function.__name__ in ("do_handshake", "load_verify_locations"):
        note(function.__name__)


def check(settings):
    note("a validator")
    if settings.page_size == 13:
        raise ValueError("unlucky")
    if settings.page_size == 14:
        import colorsys  # noqa: F401
    return settings


if sys.argv[1] == "pydantic":
    from pydantic import BaseModel, model_validator

    class Settings(BaseModel):
        page_size: int
        checked = model_validator(mode="after")(check)

else:
    from dataclasses import dataclass

    @dataclass
    class Settings:
        page_size: int
        __post_init__ = check


class Errors:
    """Takes the place of stderr, whose buffer has a lock."""

    def write(self, text):
        note("logging")
        logged.put(text)

    def flush(self):
        pass


def fail(change=None):
    changes.put(change)
    return {"größe": 1}["größe"] + sys.missing_name  # Its traceback has marks, wide characters and a suggestion.


def wait_for_log(words):
    while words not in logged.get(timeout=60):
        pass


def change_to(number):
    writer.put("web/settings/page_size", str(number))
    changes.get(timeout=60)
    wait_for_log("has failed")


def reconnect():
    client._wrapped._caller.driver._idle.clear()
    settings._slot.synchronizer._watch._stream.close()


logged, changes = SimpleQueue(), SimpleQueue()
sys.addaudithook(audit)
threading.setprofile(profile)
sys.stderr = Errors()
try:
    client, writer = BlockingClient(), BlockingClient()
    settings = client.mirror("web/settings/", model=Settings, on_change=fail, cache=sys.argv[2])
    assert 7 == settings.value.page_size
    for wrong, reason in (("many", "page_size"), ("13", "unlucky")):
        writer.put("web/settings/page_size", wrong)
        wait_for_log(reason)
    change_to(8)
    reconnect()
    change_to(9)
    lease = client.lease(1).start_keepalive()
    lease.on_lost(fail)
    writer.revoke(lease.id)
    changes.get(timeout=60)
    wait_for_log("on_lost")
    unreachable = BlockingClient("localhost:1").mirror("nowhere/")
    wait_for_log("no node serves requests")
    may_import = True  # In a validator, and to explain a damaged certificate.
    change_to(14)
    if "HRAFT_CACERT" in os.environ:
        with open(os.environ["HRAFT_CACERT"], "w") as file:
            file.write("half a file")
        reconnect()
        change_to(7)
finally:
    sys.stderr = sys.__stderr__
os.write(1, json.dumps(sorted(found)).encode())
os._exit(0)
