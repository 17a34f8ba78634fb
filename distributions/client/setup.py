"""Builds `hraft-client`, which has the same files as `hraft`, but requires only the libraries of `BlockingClient`.

The files, the version and the requirements all come from the setup.py in the root of the repository.
"""

import runpy
from pathlib import Path

from setuptools import setup
from setuptools.command.sdist import sdist

#: The root of the repository. setuptools accepts only paths that are relative to this directory.
ROOT = Path("..", "..")

if not (ROOT / "hraft" / "__init__.py").exists():
    raise SystemExit("cannot build hraft-client from a copy of its directory: build it inside a clone of hraft's repository")
hraft = runpy.run_path(str(ROOT / "setup.py"))


class RefusedSdist(sdist):
    """Refuses to build a source distribution, which would lack all files outside this directory."""

    def run(self) -> None:
        raise SystemExit("hraft-client has no source distribution: build a wheel with `pip wheel`, or pass --wheel to your tool")


setup(
    name="hraft-client",
    description="The Python clients of hraft, a replicated key-value store for configuration, locks and leader election",
    package_dir={"hraft": (ROOT / "hraft").as_posix(), "twisted.plugins": (ROOT / "twisted" / "plugins").as_posix()},
    install_requires=hraft["BLOCKING_CLIENT"],
    extras_require={
        "asyncio": hraft["ASYNCIO_CLIENT"],
        "twisted": hraft["TWISTED_CLIENT"],
        "full": hraft["FULL"],
        **hraft["SHARED_EXTRAS"],
        # The adapter has a storage for asyncio, so it imports AsyncioClient.
        "limits": [hraft["LIMITS"], *hraft["ASYNCIO_CLIENT"]],
    },
    cmdclass={"sdist": RefusedSdist},
    **hraft["shared_arguments"](ROOT),
)
