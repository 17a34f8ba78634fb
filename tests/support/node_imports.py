"""Imported once by the fork server: all that a node imports, except the reactor, which processes cannot share."""

import sys
from importlib import import_module
from types import ModuleType

# Klein imports the reactor, but uses it only in its own `run`.
sys.modules["twisted.internet.reactor"] = ModuleType("twisted.internet.reactor")
try:
    import_module("hraft.server.tap")
    import_module("twisted.application.twist._twist")
finally:
    del sys.modules["twisted.internet.reactor"]
