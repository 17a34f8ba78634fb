"""Check the files of hraft/deploy/ and docs/deploy/ as far as possible without the target systems."""

import configparser
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from cryptography import x509

from hraft import limits
from hraft.node.runtime import STOP_TIMEOUT_SECONDS
from hraft.server.options import Options
from hraft.server.tap import REFUSED
from tests.support.paths import ROOT
from tests.support.requirements import needs_program

pytestmark = pytest.mark.integration

DEPLOY = ROOT / "hraft" / "deploy"
CONTAINERS = ROOT / "docs" / "deploy"
PAGE = (ROOT / "docs" / "operate/deploying.md").read_text("utf-8")
#: Options for the socket units, as version 0.2 documents them.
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
    words = service["ExecStart"].partition("/hraft serve ")[2].replace("%i", "node0")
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


@pytest.mark.parametrize("name", ["http", "raft"])
def test_the_socket_units_stop_with_their_service(name: str) -> None:
    """If any other unit wanted the socket, it would stay open, and the next connection would start a stopped node."""
    parsed = unit(f"hraft-{name}@.socket")
    assert ("yes", {"WantedBy": "hraft@%i.service"}) == (parsed["Unit"]["StopWhenUnneeded"], dict(parsed["Install"]))


def steps_of_the_page() -> list[str]:
    """Return the commands for three machines. A loop, or a line with its continuations, is one step."""
    section = PAGE.partition("\n## systemd\n")[2].partition("\n#")[0]
    code = "\n".join(line[4:] for line in section.splitlines() if line.startswith("    "))
    return re.split(r"\n(?! |done)", code)


def run_shell(script: str, folder: Path) -> None:
    """Run commands in which `hraft` is the tested version."""
    script = f'hraft() {{ "{sys.executable}" -m hraft "$@"; }}\n{script}'
    environment = {**os.environ, "HOME": str(folder)}
    done = subprocess.run(
        ["bash", "-ec", script], cwd=folder, env=environment, input="correct horse\n", capture_output=True, text=True, timeout=120
    )
    assert done.returncode == 0, done.stderr


def check_the_recipe(words: list[str], host: str, hosts: list[str]) -> None:
    """Check that a node has the same --join as all others, a quota, and private files for TLS and an admin."""
    options = settings_of(words)
    settings = options.settings
    assert (f"https://{host}:11000", f"{host}:12000") == (settings.http_address, settings.raft_address)
    assert 3 == settings.bootstrap_expect
    assert ",".join(f"{name}:11000" for name in hosts) == options["join"]
    assert options["quota-mib"]
    users = Path(options["auth"].removeprefix("file:"))
    assert ["admin"] == [json.loads(line)["role"] for line in users.read_text().splitlines() if line.startswith("{")]
    assert [0o600] * 3 == [Path(path).stat().st_mode & 0o777 for path in (users, options["key"], options["join-auth"])]
    certificate, authority = (x509.load_pem_x509_certificate(Path(options[name]).read_bytes()) for name in ("cert", "cacert"))
    certificate.verify_directly_issued_by(authority)
    assert x509.DNSName(host) in certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert not Path(options["cacert"]).with_name("ca-key.pem").exists()


def test_the_steps_of_the_page_create_what_the_unit_needs(tmp_path: Path) -> None:
    """The twelve steps, run in a folder without those that change the system, give n1 its options and its files."""
    steps = steps_of_the_page()
    assert 12 == len(steps)
    service = unit("hraft@.service")["Service"]
    program, _, *arguments = service["ExecStart"].split()
    assert f"ln -s {program} " in steps[1]
    assert f"--no-create-home {service['User']} " in steps[2]
    instance = steps[-2].removeprefix("systemctl enable --now hraft@")
    doubles = """
        hostname() { echo n1.example; }
        chown() { :; }
        scp() { if [[ ${!#} == n1.example:* ]]; then cp "${@:1:$#-1}" "${!#/n1.example:/}"; fi; }
        mkdir etc
    """
    etc = str(tmp_path / "etc")
    run_shell(doubles + "\n".join(steps[4:-2]).replace("/etc/hraft", etc), tmp_path)
    written = Path(service["EnvironmentFile"].replace("/etc/hraft", etc).replace("%i", instance))
    variable, _, options = written.read_text().partition("=")
    words = " ".join(arguments).replace(f"${variable}", options).split()
    check_the_recipe(words, "n1.example", ["n0.example", "n1.example", "n2.example"])


@needs_program("systemd-analyze", "systemd")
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
    """A file that is not copied would only be noticed when the image is built."""
    copied = [rest.split()[:-1] for name, rest in container_steps() if name == "COPY" and not rest.startswith("--from")]
    sources = {source for sources in copied for source in sources}
    assert [] == [source for source in sources if not (ROOT / source).exists()]
    assert {"setup.py", "pyproject.toml", "README.md", "CHANGELOG.md", "LICENSE", "hraft", "twisted", "docs"} <= sources
    stages = [rest for name, rest in container_steps() if name == "FROM"]
    assert ["${PYTHON} AS build", "${PYTHON}"] == stages


def test_the_container_runs_a_node_as_an_unprivileged_user() -> None:
    """The container has a valid command line that accepts more options, and a matching user and stop signal."""
    steps = dict(container_steps())
    assert ("10001", "SIGTERM", "/data", "11000 12000") == (steps["USER"], steps["STOPSIGNAL"], steps["VOLUME"], steps["EXPOSE"])
    entry = words_of("ENTRYPOINT")
    assert ["hraft", "serve"] == entry[:2], "as process 1, twist loses a SIGTERM until it has found its plugins"
    settings = settings_of([*entry[2:], *words_of("CMD")]).settings
    assert ("/data", "localhost:11000") == (settings.directory, settings.http_address)
    program = json.loads(steps["HEALTHCHECK"].partition("CMD")[2])
    compile(program[2], "health check", "exec")
    assert "/livez" in program[2]


def test_the_compose_file_makes_one_secured_cluster(tmp_path: Path) -> None:
    """Every node has its own name, port and volume, and the secrets that the first start creates and later ones keep."""
    composed = yaml.safe_load((CONTAINERS / "compose.yaml").read_text("utf-8"))
    nodes = composed["services"]
    assert list(nodes) == list(composed["volumes"])
    secrets = nodes.pop("secrets")
    assert "docs/deploy/Containerfile" == secrets["build"]["dockerfile"]
    script = secrets["command"][0].replace("/data", str(tmp_path))
    run_shell(script, tmp_path)
    created = {path: path.read_bytes() for path in tmp_path.iterdir()}
    run_shell(script, tmp_path)
    assert created == {path: path.read_bytes() for path in tmp_path.iterdir()}
    for number, (name, node) in enumerate(nodes.items()):
        words = f"{node['entrypoint']} {node['command']}".replace("/etc/hraft", str(tmp_path)).split()
        assert ["hraft", "serve"] == words[:2]
        check_the_recipe(words[2:], name, list(nodes))
        assert [f"127.0.0.1:{11000 + number}:11000"] == node["ports"]
        assert [f"{name}:/data", "secrets:/etc/hraft:ro"] == node["volumes"]
        assert "unless-stopped" == node["restart"]
        compile(node["healthcheck"]["test"][3], "health check", "exec")


@needs_program("promtool", "prometheus")
def test_alerts_of_several_clusters() -> None:
    """An alert names its cluster, and a healthy cluster does not hide the failure of another."""
    tests = Path(__file__).with_name("prometheus-alerts.yml")
    done = subprocess.run(["promtool", "test", "rules", str(tests)], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr


@needs_program("promtool", "prometheus")
def test_a_lost_leader_is_reported_within_a_minute(tmp_path: Path) -> None:
    """With the intervals of prometheus.yml. Prometheus evaluates its rules only once a minute by default."""
    folder = ROOT / "hraft" / "deploy"
    intervals = yaml.safe_load((folder / "prometheus.yml").read_text("utf-8"))["global"]
    annotations = {"summary": "cluster c: no leader, writes are unavailable", "runbook": "docs/reference/errors.md#hraftnoleader"}
    alert = {"exp_labels": {"cluster": "c", "severity": "critical"}, "exp_annotations": annotations}
    test = {
        "interval": intervals["scrape_interval"],
        # The leader is lost just after the first scrape.
        "input_series": [{"series": 'hraft_raft_has_leader{cluster="c"}', "values": "1 0x20"}],
        "alert_rule_test": [{"eval_time": "1m", "alertname": "HraftNoLeader", "exp_alerts": [alert]}],
    }
    rules = {
        "rule_files": [str(folder / "prometheus-alerts.yml")],
        "evaluation_interval": intervals.get("evaluation_interval", "1m"),
    }
    (tmp_path / "test.yml").write_text(yaml.safe_dump({**rules, "tests": [test]}), "utf-8")
    done = subprocess.run(["promtool", "test", "rules", str(tmp_path / "test.yml")], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr
