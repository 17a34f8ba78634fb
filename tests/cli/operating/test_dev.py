"""The instructions of `hraft dev`. No node is started."""

import errno

import pytest
from click.testing import CliRunner

from hraft.cli.operating import dev


@pytest.fixture
def run_dev(monkeypatch):
    for name in ("terminating_signals", "allow_reading_in_background", "_start", "_watch", "_stop"):
        monkeypatch.setattr(dev, name, lambda *_: ())

    def run(*words, used_port=None):
        def reserve(port, stack):
            if port == used_port:
                raise OSError(errno.EADDRINUSE, "in use")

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


def test_a_chosen_port_is_that_of_the_first_node(run_dev):
    assert "localhost:8000,http://localhost:8001,http://localhost:8002" in run_dev("--port", "8000", used_port=11000).stdout


@pytest.mark.parametrize("used_port", [8000, 8002, 8005])
def test_a_chosen_port_is_never_replaced(run_dev, used_port):
    result = run_dev("--port", "8000", used_port=used_port)
    assert 1 == result.exit_code
    assert f"cannot listen on localhost:{used_port}" in result.stderr
    assert "" == result.stdout
