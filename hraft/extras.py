"""Explains which extra provides a missing library.

The distribution `hraft-client` contains all modules of hraft, but most of their libraries are optional. The messages never
contain a `pip install` command with the name of a distribution: hraft is on no package index, so that command could install
another project.
"""

import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from importlib.util import find_spec

#: The modules that show whether a node can run. Twisted is not among them, because the `twist` plugin installs an otherwise empty
#: `twisted` package. Klein and treq both require Twisted.
NODE_MODULES = ("klein", "treq", "sortedcontainers", "prometheus_client", "httptools", "h2")


def first_missing(modules: Iterable[str]) -> str | None:
    """Return the first of these top-level modules that is not installed, or None. No module is imported."""
    for module in modules:
        if module not in sys.modules and find_spec(module) is None:
            return module
    return None


def explain_missing(feature: str, module: str, extra: str) -> str:
    """Return the error message for a feature that needs a missing module."""
    return (
        f"{feature} needs the module {module!r}, which is missing: "
        f"repeat your installation command with the extra `{extra}` (see docs/operate/deploying.md#extras)"
    )


def missing_library(error: ModuleNotFoundError) -> str | None:
    """Return the top-level module that an import did not find. Return None if it is a part of hraft or of Python."""
    module = (error.name or "").partition(".")[0]
    if module in ("", "hraft") or module in sys.stdlib_module_names:
        return None
    return module


@contextmanager
def needing_extra(feature: str, extra: str) -> Iterator[None]:
    """If an import in the block does not find a library, raise a ModuleNotFoundError that names the extra."""
    try:
        yield
    except ModuleNotFoundError as error:
        module = missing_library(error)
        if module is None:
            raise
        raise ModuleNotFoundError(explain_missing(feature, module, extra), name=error.name) from error


def why_no_node_can_run() -> str | None:
    """Return an error message if a library that nodes need is missing, or else None."""
    module = first_missing(NODE_MODULES)
    if module is None:
        return None
    return explain_missing("an hraft node", module, "full")
