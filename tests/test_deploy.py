"""Check the files of hraft/deploy/ and docs/deploy/ as far as possible without the target systems."""

from __future__ import annotations

import configparser
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from hraft import limits
from hraft.node.runtime import STOP_TIMEOUT_SECONDS
from hraft.server.options import Options
from hraft.server.tap import REFUSED

ROOT = Path(__file__).resolve().parent.parent
DEPLOY = ROOT / "hraft" / "deploy"
CONTAINERS = ROOT / "docs" / "deploy"
#: An example of /etc/hraft/node0.conf.
HANDED_OVER = (
    "--haddr systemd:domain=INET6:name=http --haddr-adv n0:11000 --raddr systemd:domain=INET6:name=raft --raddr-adv n0:12000"
)


def unit(name: str) -> configparser.ConfigParser:
    """Parse a unit file; the last value of a repeated setting is used."""
    parser = configparser.ConfigParser(strict=False, interpolation=None, comment_prefixes=("#",), delimiters=("=",))
    parser.optionxform = str  # type: ignore[assignment, method-assign]
    parser.read_string((DEPLOY / name).read_text("utf-8"))
    return parser


def settings_of(words: list[str]) -> Options:
    options = Options()
    options.parseOptions(words)
    return options


def test_the_units_fit_the_node() -> None:
    """The unit has a valid command line, timeouts longer than those of hraft, and a sufficient limit of open files."""
    service = unit("hraft@.service")["Service"]
    words = service["ExecStart"].partition(" hraft ")[2].replace("%i", "node0")
    settings_of(words.replace("$HRAFT_OPTIONS", HANDED_OVER).split())
    assert int(service["LimitNOFILE"]) >= limits.FILES_COUNT
    # Closing connections and closing the disk; before it, three election timeouts of the default.
    assert int(service["TimeoutStopSec"].removesuffix("s")) > 2 * STOP_TIMEOUT_SECONDS + 5
    assert ("notify", "on-failure", f"{os.EX_USAGE} {REFUSED}", "SIGTERM") == tuple(
        service[name] for name in ("Type", "Restart", "RestartPreventExitStatus", "KillSignal")
    )


@pytest.mark.parametrize("name", ["http", "raft"])
def test_the_socket_units_match_the_options(name: str) -> None:
    """With a different name, the node would not start."""
    text = (DEPLOY / f"hraft-{name}@.socket").read_text("utf-8")
    socket_unit = unit(f"hraft-{name}@.socket")["Socket"]
    assert ("hraft@%i.service", name) == (socket_unit["Service"], socket_unit["FileDescriptorName"])
    [endpoint] = re.findall(r"systemd:\S+", text)
    assert f"name={name}" in endpoint
    assert endpoint in HANDED_OVER


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="there is no systemd-analyze here")
def test_systemd_can_read_the_units(tmp_path: Path) -> None:
    """A misspelt setting is only a warning in a running system, and has no effect."""
    for path in DEPLOY.glob("hraft*@.*"):
        text = re.sub(r"^ExecStart=\S+", "ExecStart=/bin/true", path.read_text("utf-8"), flags=re.MULTILINE)
        (tmp_path / path.name).write_text(text)
    units = [str(path) for path in sorted(tmp_path.iterdir())]
    done = subprocess.run(["systemd-analyze", "verify", "--man=no", *units], capture_output=True, text=True, timeout=120)
    assert (0, 3) == (done.returncode, len(units)), done.stderr
    # The tool also checks other units of the machine, whose errors are ignored.
    assert [] == [line for line in done.stderr.splitlines() if "hraft" in line]


def container_steps() -> list[tuple[str, str]]:
    """Return the instructions of the Containerfile, with continued lines joined and without comments."""
    lines = [line for line in (CONTAINERS / "Containerfile").read_text("utf-8").splitlines() if not line.lstrip().startswith("#")]
    joined = "\n".join(lines).replace("\\\n", " ")
    return [(step.split(None, 1)[0], step.split(None, 1)[1].strip()) for step in joined.splitlines() if step.strip()]


def words_of(step: str) -> list[str]:
    """Parse the exec form of an instruction into the arguments of `twist hraft`."""
    [found] = [rest for name, rest in container_steps() if name == step]
    words: list[str] = json.loads(found)
    return words


def test_the_container_takes_what_the_build_needs() -> None:
    """A file that is not copied would only be noticed when the container is built, which is not possible here."""
    copied = [rest.split()[:-1] for name, rest in container_steps() if name == "COPY" and not rest.startswith("--from")]
    sources = {source for sources in copied for source in sources}
    assert [] == [source for source in sources if not (ROOT / source).exists()]
    assert {"setup.py", "pyproject.toml", "README.md", "LICENSE", "hraft", "twisted", "docs"} <= sources
    stages = [rest for name, rest in container_steps() if name == "FROM"]
    assert ["${PYTHON} AS build", "${PYTHON}"] == stages


def test_the_container_runs_a_node_as_an_unprivileged_user() -> None:
    """The container has a valid command line that accepts more options, and a matching user and stop signal."""
    steps = dict(container_steps())
    assert ("10001", "SIGTERM", "/data", "11000 12000") == (steps["USER"], steps["STOPSIGNAL"], steps["VOLUME"], steps["EXPOSE"])
    entry = words_of("ENTRYPOINT")
    settings = settings_of([*entry[entry.index("hraft") + 1 :], *words_of("CMD")]).settings
    assert ("/data", "localhost:11000") == (settings.directory, settings.http_address)
    program = json.loads(steps["HEALTHCHECK"].partition("CMD")[2])
    compile(program[2], "health check", "exec")
    assert "/livez" in program[2]


def test_the_compose_file_makes_one_cluster() -> None:
    """Every node has its own name, port and volume, and all except the first join the first."""
    yaml = pytest.importorskip("yaml", reason="PyYAML comes with the extra `docs`")
    composed = yaml.safe_load((CONTAINERS / "compose.yaml").read_text("utf-8"))
    entry = words_of("ENTRYPOINT")
    for number, (name, service) in enumerate(composed["services"].items()):
        settings = settings_of([*entry[entry.index("hraft") + 1 :], *service["command"]]).settings
        told = (settings.node_id, settings.http_address, settings.raft_address)
        assert (f"node{number}", f"{name}:11000", f"{name}:12000") == told
        assert (0 if number == 0 else 1) == len(settings.join_targets)
        assert [f"127.0.0.1:{11000 + number}:11000"] == service["ports"]
        assert [f"{name}:/data"] == service["volumes"]
        assert "docs/deploy/Containerfile" == service["build"]["dockerfile"]
        assert service["healthcheck"]["test"] == ["CMD", *json.loads(dict(container_steps())["HEALTHCHECK"].partition("CMD")[2])]
    assert list(composed["services"]) == list(composed["volumes"])


@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed (Debian: prometheus)")
def test_alerts_of_several_clusters() -> None:
    """An alert names its cluster, and a healthy cluster does not hide the failure of another."""
    tests = ROOT / "tests" / "prometheus-alerts.yml"
    done = subprocess.run(["promtool", "test", "rules", str(tests)], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr
