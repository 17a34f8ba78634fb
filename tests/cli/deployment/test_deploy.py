"""`hraft deploy` writes files that fit this installation, and replaces none that an operator has changed."""

import sys
import sysconfig
from pathlib import Path

import pytest

import hraft.cli.deployment.deploy
from hraft.cli.deployment.kubernetes import MANIFEST, RESTORE_MANIFEST
from tests.cli.cli_doubles import run
from tests.support.requirements import needs_posix


def deploy(*words: str, code: int = 0) -> str:
    result, out = run(None, "deploy", *words)
    assert code == result.exit_code, result.output
    return out or result.output


def install(folder: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Pretend that hraft runs from a virtual environment in a folder, and that the unit hides `home` beside it."""
    (folder / "bin").mkdir(parents=True)
    (folder / "bin" / "hraft").touch()
    monkeypatch.setattr(sys, "executable", str(folder / "bin" / "python3"))
    monkeypatch.setattr(sysconfig, "get_path", lambda name: str(folder / "bin"))
    monkeypatch.setattr(
        hraft.cli.deployment.deploy, "__file__", str(folder / "lib" / "hraft" / "cli" / "deployment" / "deploy.py")
    )
    monkeypatch.setattr(hraft.cli.deployment.deploy, "_HIDDEN", (str(folder.parent / "home"),))
    return folder / "bin"


@pytest.mark.parametrize(("name", "program"), [("srv", "{}/srv/bin/hraft"), ("50% of it", '"{}/50%% of it/bin/hraft"')])
@needs_posix
def test_the_unit_starts_this_installation(name: str, program: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The command need not be beside the interpreter. Spaces and percent signs have a meaning in units."""
    install(tmp_path / name, monkeypatch)
    monkeypatch.setattr(sys, "executable", "/usr/bin/python3")
    written = deploy("systemd", str(tmp_path)).splitlines()
    assert written == [str(tmp_path / name) for name in ("hraft@.service", "hraft-http@.socket", "hraft-raft@.socket")]
    [line] = [line for line in (tmp_path / "hraft@.service").read_text().splitlines() if line.startswith("ExecStart=")]
    assert line == f"ExecStart={program.format(tmp_path)} serve $HRAFT_OPTIONS /var/lib/hraft/%i"


@pytest.mark.parametrize("fault", ["environment", "interpreter", "source", "no command"])
@needs_posix
def test_an_installation_that_the_unit_cannot_run(fault: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The sandbox of the unit hides home directories, so the node would not start. The message names the path."""
    programs = install(tmp_path / ("home" if fault == "environment" else "srv"), monkeypatch)
    named = tmp_path / "home"
    if fault == "interpreter":
        (programs / "python3").symlink_to(named / ".pyenv" / "python3")
    elif fault == "source":
        monkeypatch.setattr(hraft.cli.deployment.deploy, "__file__", str(named / "hraft" / "cli" / "deployment" / "deploy.py"))
    elif fault == "no command":
        named = programs / "hraft"
        named.unlink()
    assert str(named) in deploy("systemd", str(tmp_path), code=5)
    assert [] == list(tmp_path.glob("hraft*"))


def test_changed_files_are_kept(tmp_path: Path) -> None:
    """Nothing is written if one file differs. Equal files are no problem, so the command can be repeated."""
    deploy("prometheus", str(tmp_path))
    assert "" == deploy("prometheus", str(tmp_path))
    (tmp_path / "prometheus-alerts.yml").unlink()
    (tmp_path / "prometheus.yml").write_text("mine")
    assert "--force" in deploy("prometheus", str(tmp_path), code=5)
    assert ["grafana-dashboard.json", "prometheus.yml"] == sorted(path.name for path in tmp_path.iterdir())
    deploy("prometheus", str(tmp_path), "--force")
    assert "mine" != (tmp_path / "prometheus.yml").read_text()


def test_a_directory_that_is_missing(tmp_path: Path) -> None:
    """One line that names it."""
    assert f"{tmp_path / 'none'}" in deploy("prometheus", str(tmp_path / "none"), code=5)


def test_every_file_is_written_by_a_command() -> None:
    """A new file in hraft/deploy/ would not reach anyone otherwise."""
    there = {path.name for path in (Path(hraft.__file__).parent / "deploy").iterdir()}
    assert there == {*hraft.cli.deployment.deploy._UNITS, *hraft.cli.deployment.deploy._MONITORING, MANIFEST, RESTORE_MANIFEST}


def test_a_failure_after_the_first_file_counts_the_written_files(tmp_path: Path) -> None:
    (tmp_path / "prometheus-alerts.yml").mkdir()
    result, _ = run(None, "deploy", "prometheus", str(tmp_path), "--force")
    assert (tmp_path / "prometheus.yml").exists()
    assert 4 == result.exit_code
    assert "1 of 3 files were written;" in result.stderr
