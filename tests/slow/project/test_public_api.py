"""The slow tests that belong to tests/project/test_public_api.py."""

from __future__ import annotations

import subprocess
import sys


def test_a_script_without_pytest_can_use_the_classes_for_tests() -> None:
    script = "import sys; sys.modules['pytest'] = None; from hraft.testing import Cluster, NodeProcess"
    subprocess.run([sys.executable, "-c", script], check=True)


#: Old names with those of today.
OLD_NAMES = {
    "hraft.assembly.HraftService": "hraft.HraftService",
    "hraft.client.BadAnswer": "hraft.BadResponse",
    "hraft.client.HraftClient": "hraft.TwistedClient",
    "hraft.client.Lock": "hraft.Lock",
    "hraft.client.blocking.BlockingClient": "hraft.BlockingClient",
    "hraft.client.errors.BadAnswer": "hraft.BadResponse",
    "hraft.client.retry.Response": "hraft.client.wire.messages.Response",
    "hraft.credentials.read_credentials": "hraft.read_credentials",
    "hraft.interfaces.StateMachine": "hraft.StateMachine",
    "hraft.options.Options": "hraft.parse_options",
    "hraft.settings.NodeSettings": "hraft.NodeSettings",
    "hraft.testing.PromiseBroken": "hraft.testing.SafetyViolation",
}


def test_old_imports() -> None:
    """A program for a preview runs, and one warning at each import names what to import today."""
    imports = [f"from {old.rpartition('.')[0]} import {old.rpartition('.')[2]}" for old in OLD_NAMES]
    script = "\n".join([*imports, *imports])
    ended = subprocess.run(
        [sys.executable, "-W", "always::DeprecationWarning:__main__", "-c", script], capture_output=True, text=True
    )
    wanted = [
        f"<string>:{number}: DeprecationWarning: {old} is an old name: use {today}"
        for number, (old, today) in enumerate(OLD_NAMES.items(), 1)
    ]
    # Python 3.13 also prints each line of the program.
    assert (0, wanted) == (ended.returncode, [line for line in ended.stderr.splitlines() if line.startswith("<string>")])
