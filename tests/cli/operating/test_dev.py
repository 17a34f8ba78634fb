"""The instructions of `hraft dev`. No node is started."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from hraft.cli.operating import dev


@pytest.fixture
def run_dev(monkeypatch):
    for name in ("terminating_signals", "allow_reading_in_background", "_start", "_watch", "_stop"):
        monkeypatch.setattr(dev, name, lambda *_: ())

    def run(*words, used_port=None):
        def reserve(port):
            if port == used_port:
                port += 100
            return nullcontext(SimpleNamespace(getsockname=lambda: ("localhost", port)))

        monkeypatch.setattr(dev, "_reserve_port", reserve)
        return CliRunner().invoke(dev.dev, words, catch_exceptions=False)

    return run


def test_the_dashboard_is_named(run_dev):
    assert "dashboard" in run_dev().stdout


def test_only_temporary_data_is_announced_as_deleted(run_dev, tmp_path):
    assert "`hraft dev DIR`" in run_dev().stdout
    assert "`hraft dev DIR`" not in run_dev(str(tmp_path)).stdout


def test_scripts_can_wait_for_the_last_line(run_dev):
    assert " to stop all nodes.\n" == run_dev().stdout.partition("Ctrl-C")[2]


def test_a_used_default_port_is_reported(run_dev):
    assert "Port 11000 is in use" in run_dev(used_port=11000).stderr
    assert "" == run_dev().stderr
