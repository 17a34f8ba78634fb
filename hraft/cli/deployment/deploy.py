"""The subcommand deploy: writes the files with which other programs run and watch nodes. They are in `hraft/deploy/`."""

from __future__ import annotations

import re
import sys
import sysconfig
from collections.abc import Iterable, Iterator
from importlib import resources
from pathlib import Path
from typing import Final

import click
from twisted.application.service import IServiceMaker
from twisted.plugin import getPlugins

from hraft.cli.deployment.kubernetes import kubernetes
from hraft.cli.session import Session, offline, pass_session
from hraft.errors import HraftError

_UNITS: Final = ("hraft@.service", "hraft-http@.socket", "hraft-raft@.socket")
_MONITORING: Final = ("prometheus.yml", "prometheus-alerts.yml", "grafana-dashboard.json")
#: Replaced by the program of this installation.
_PROGRAM: Final = re.compile(r"(?<=^ExecStart=)\S+", re.MULTILINE)
#: The unit hides these directories from the node (ProtectHome, PrivateTmp).
_HIDDEN: Final = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")

_NEXT_STEPS: Final = """
The unit hraft@main runs as the user hraft, with the options in /etc/hraft/main.conf. On each of three machines:
  HRAFT_OPTIONS=--advertise HOST --bootstrap-expect 3 --join HOST0:11000,HOST1:11000,HOST2:11000
This opens the ports to the network. For all steps, with TLS and users, see docs/deploying.md."""


@click.group()
def deploy() -> None:
    """Write files with which systemd runs a node, and Prometheus and Grafana watch it.

    Files that you have changed are only replaced with --force.
    """


deploy.add_command(kubernetes)
_force = click.option("--force", is_flag=True, help="Replace files that differ.")


@deploy.command()
@click.argument("directory", metavar="[DIR]", default="/etc/systemd/system", type=click.Path(path_type=Path))
@_force
@pass_session
@offline
def systemd(session: Session, directory: Path, force: bool) -> None:
    """Write units for nodes of this installation.

    DIR is /etc/systemd/system by default.
    """
    program = _program()
    # Twisted caches its list of plugins, and the node may not write it later.
    list(getPlugins(IServiceMaker))
    # In a unit, % begins a specifier, and quotes keep spaces.
    quoted = f'"{program}"'.replace("%", "%%") if " " in str(program) else str(program).replace("%", "%%")
    _write(session, directory, ((name, _PROGRAM.sub(lambda _: quoted, text)) for name, text in _files(_UNITS)), force)
    if session.printing.is_terminal and not session.printing.is_json:
        session.printing.line(_NEXT_STEPS)


@deploy.command()
@click.argument("directory", metavar="[DIR]", default=".", type=click.Path(path_type=Path))
@_force
@pass_session
@offline
def prometheus(session: Session, directory: Path, force: bool) -> None:
    """Write a configuration, alerts and a dashboard.

    The dashboard is for Grafana. DIR is the current directory by default.
    """
    _write(session, directory, _files(_MONITORING), force)


def _program() -> Path:
    """Return the hraft command of this installation. Raises HraftError if the unit could not run it."""
    program = Path(sysconfig.get_path("scripts"), "hraft")
    way_out = "install hraft in a virtual environment for all users, with the python3 of the system, and run it from there"
    # In a virtual environment, the interpreter is a link. An editable installation has its code in another place.
    for needed in (program, Path(sys.executable), Path(__file__).parents[2]):
        for path in (needed, needed.resolve()):
            if any(path.is_relative_to(hidden) for hidden in _HIDDEN):
                raise HraftError(f"this installation needs {path}, which the unit hides from the node; {way_out}")
    if not program.is_file():
        raise HraftError(f"the unit would run {program}, which does not exist; {way_out}")
    return program


def _files(names: Iterable[str]) -> Iterator[tuple[str, str]]:
    for name in names:
        yield name, (resources.files("hraft") / "deploy" / name).read_text("utf-8")


def _write(session: Session, directory: Path, files: Iterable[tuple[str, str]], is_forced: bool) -> None:
    """Write all files, or none if one exists and differs."""
    changed = [(directory / name, text) for name, text in files if not _has(directory / name, text)]
    kept = [str(path) for path, _ in changed if path.exists()]
    if kept and not is_forced:
        raise HraftError(f"{', '.join(kept)} differ from those of this version; nothing was written. --force replaces them")
    for path, text in changed:
        path.write_bytes(text.encode())
        if session.printing.is_json:
            session.printing.document({"written": str(path)})
        else:
            session.printing.line(str(path))


def _has(path: Path, text: str) -> bool:
    return path.is_file() and path.read_bytes() == text.encode()
