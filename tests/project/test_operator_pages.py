"""The examples of the operators' pages print what these pages show."""

import gzip
import re
import shlex
import subprocess
import sys

import pytest

from tests.support.client_examples import example
from tests.support.pages import blocks_of, first_block
from tests.support.paths import ROOT
from tests.support.processes import PATIENCE_SECONDS, PATIENT, Node, ProcessCluster, wait_until
from tests.support.requirements import needs_program

pytestmark = [pytest.mark.integration, needs_program("bash")]


@pytest.fixture
def node(cluster: ProcessCluster) -> Node:
    [started] = cluster.start(1, *PATIENT)
    cluster.write_all({"web/settings/colour": "green", "web/orders/1": "tea", "web/orders/2": "coffee"})
    cluster.environment["HRAFT_ENDPOINTS"] = started.http_address
    return started


@pytest.fixture
def deployed(cluster: ProcessCluster) -> Node:
    """A node with the user and the journals of the deployment guide. The shell is that of the admin."""
    admin = "hraft users add ./users admin --role admin --no-password; hraft users token ./users admin > admin.token"
    shell(cluster, f"umask 077; {admin}")
    [started] = cluster.start(1, *PATIENT, f"--auth=file:{cluster.folder}/users")
    cluster.environment.update(HRAFT_ENDPOINTS=started.http_address, HRAFT_TOKEN_FILE="admin.token")
    shell(cluster, re.sub("(export|hraft backup) .*", "", first_block("operate/deploying.md", "After the start")))
    return started


def shell(cluster: ProcessCluster, commands: str, code: int = 0) -> str:
    """Run commands with the cluster's folder as the home directory, and return all their output."""
    script = f'hraft() {{ "{sys.executable}" -m hraft "$@"; }}\n{commands}'
    environment = {**cluster.environment, "HOME": str(cluster.folder)}
    done = subprocess.run(
        ["bash", "-ec", script], cwd=cluster.folder, env=environment, capture_output=True, text=True, timeout=PATIENCE_SECONDS
    )
    assert code == done.returncode, done.stderr
    return done.stdout + done.stderr


def text_of(page: str) -> str:
    return (ROOT / "docs" / page).read_text("utf-8")


def line_of(page: str, words: str) -> str:
    """Return the first command line of a page that contains the words."""
    return next(line for line in text_of(page).splitlines() if line.startswith("    ") and words in line)


def shown_output(page: str, heading: str) -> str:
    section = text_of(page).partition(f"# {heading}\n")[2]
    return section.split("```text\n")[1].partition("\n```")[0]


def check_output(page: str, heading: str, output: str) -> None:
    """Compare an output with the first one after a heading. Numbers may differ, and `...` stands for any text."""
    pattern = ".*".join(re.escape(part) for part in re.split(r"\w*\.\.\.", shown_output(page, heading)))
    assert re.search(re.sub(r"\d+", r"\\d+", pattern), output), output


@pytest.mark.usefixtures("node")
def test_a_backup_is_written_with_and_without_compression(cluster: ProcessCluster) -> None:
    check_output(
        "operate/backups.md", "Backups and recovery", shell(cluster, first_block("operate/backups.md", "Backups and recovery"))
    )
    shell(cluster, "umask 022\n" + line_of("operate/backups.md", "gzip"))
    assert b"coffee" in gzip.decompress((cluster.folder / "today.gz").read_bytes())
    assert 0o600 == (cluster.folder / "today.jsonl").stat().st_mode & 0o777
    assert 0o600 == (cluster.folder / "today.gz").stat().st_mode & 0o777
    shell(cluster, line_of("operate/backups.md", "gzip").replace("hraft backup -", "false"), code=1)
    assert b"coffee" in gzip.decompress((cluster.folder / "today.gz").read_bytes())


@pytest.mark.usefixtures("node")
def test_two_commands_restore_wrong_data(cluster: ProcessCluster) -> None:
    page = "operate/backups.md"
    shell(cluster, first_block(page, "Backups and recovery"))
    shell(cluster, "hraft del --prefix web/orders/; hraft put web/settings/colour red; hraft put junk 1")
    preview = shell(cluster, first_block(page, "Restoring wrong data"), code=5)
    check_output(page, "Restoring wrong data", preview)
    assert "red" == shell(cluster, "hraft get web/settings/colour").strip()

    shell(cluster, line_of(page, "--into").replace("CLUSTER_ID", preview.split()[-1]))
    assert "web/orders/1\ttea\nweb/orders/2\tcoffee\nweb/settings/colour\tgreen\n" == shell(cluster, "hraft list ''")


@pytest.mark.usefixtures("node")
def test_a_backup_from_a_pod_is_only_readable_by_its_owner(cluster: ProcessCluster) -> None:
    kubectl = 'kubectl() { shift 5; "$@"; }\n'
    shell(cluster, "umask 022\n" + kubectl + line_of("operate/kubernetes.md", "hraft backup"))
    assert 0o600 == (cluster.folder / "backup.jsonl").stat().st_mode & 0o777


def test_the_steps_for_systemd_let_the_node_write_backups(cluster: ProcessCluster) -> None:
    """The commands run in a folder, without the ones that change the system."""
    etc, backups = cluster.folder / "etc", cluster.folder / "backups"
    configuration = etc / "hraft" / "main.conf"
    configuration.parent.mkdir(parents=True)
    configuration.write_text("HRAFT_OPTIONS=--quota-mib 400\n# A comment.\n")
    steps = first_block("operate/backups.md", "With systemd").replace(" /etc/", " etc/").replace(" -o hraft -g hraft", "")
    shell(cluster, "systemctl() { :; }\n" + re.sub("(?<=[ =])/backups", str(backups), steps))
    assert f"[Service]\nReadWritePaths={backups}\n" == (etc / "systemd/system/hraft@main.service.d/backups.conf").read_text()

    line, _ = configuration.read_text().splitlines()
    options = line.removeprefix("HRAFT_OPTIONS=").replace(" 3600", " 1").split()
    [node] = cluster.start(1, *PATIENT, *options)
    node.wait_for_log(f"wrote a backup to {backups}")


@pytest.mark.usefixtures("node")
def test_du_lists_the_largest_prefixes(cluster: ProcessCluster) -> None:
    """Only a terminal gets the heading and the total."""
    _, *rows, _ = shown_output("operate/running.md", "Capacity").splitlines()
    assert " ".join(rows).split() == shell(cluster, first_block("operate/running.md", "Capacity")).split()


def test_recover_prints_the_last_entry(cluster: ProcessCluster, node: Node) -> None:
    node.terminate()
    output = shell(
        cluster, f"OLD={shlex.quote(str(node.directory))}\n" + first_block("operate/backups.md", "From a remaining node")
    )
    check_output("operate/backups.md", "From a remaining node", output.replace(node.node_id, "n2.example:12000", 1))


def test_verify_names_the_missing_file(cluster: ProcessCluster, node: Node) -> None:
    node.terminate()
    for path in (node.directory / "log").iterdir():
        path.unlink()
    check_output(
        "operate/backups.md", "Damaged files", shell(cluster, first_block("operate/backups.md", "Damaged files"), code=1)
    )


def test_a_renewal_prints_the_replaced_files(cluster: ProcessCluster) -> None:
    shell(cluster, "hraft certs ca . && hraft certs node . n0.example --host n0.example")
    output = shell(cluster, "host=n0.example\n" + line_of("operate/security.md", "hraft certs renew"))
    check_output("operate/security.md", "Renewal", output.replace("\t", "  "))


@needs_program("curl")
def test_curl_reads_a_key_over_https(cluster: ProcessCluster) -> None:
    shell(cluster, first_block("operate/security.md", "TLS"))
    start, requests = blocks_of("operate/security.md", "TLS")[1:]
    _, _, *options, _ = start.replace("\\\n", "").replace("certs/", f"{cluster.folder}/certs/").split()
    node = cluster.node(*PATIENT, *options).start()
    node.wait_for_log("hraft started successfully")
    check_output("operate/security.md", "TLS", shell(cluster, requests.replace("11000", str(node.http_port))))


def test_a_machine_joins_a_cluster_with_tls_and_users(cluster: ProcessCluster) -> None:
    """Each machine is a folder, and its host name stands for ports of localhost."""
    machines = {f"n{number}.example": cluster.node() for number in range(4)}
    *founders, newcomer = machines

    def run(host: str, commands: str) -> str:
        doubles = f"hostname() {{ echo {host}; }}; chown() {{ :; }}; systemctl() {{ :; }}\n"
        doubles += 'scp() { local target=${!#}; cp "${@:1:$#-1}" "${target%%:*}"; }\n'
        for name, machine in machines.items():
            commands = commands.replace(f"{name}:11000", machine.http_address)
        commands = commands.replace("/etc/hraft", str(cluster.folder / host)).replace("--host ", "--host localhost --host ")
        return shell(cluster, doubles + commands)

    def start(host: str, commands: str) -> None:
        run(host, commands)
        options = (cluster.folder / host / "main.conf").read_text().removeprefix(f"HRAFT_OPTIONS=--advertise {host}")
        machines[host].options = (*PATIENT, *options.split())
        machines[host].start()

    _, first_secrets, first_start, _ = blocks_of("operate/deploying.md", "systemd")
    secrets, check = blocks_of("operate/members.md", "Adding a machine with TLS")
    for host in machines:
        (cluster.folder / host).mkdir()
    run(founders[0], f"exec <<< 'correct horse'\n{first_secrets}")
    for host in founders:
        start(host, first_start)
    for host in founders:
        machines[host].wait_for_log("hraft started successfully")

    run(founders[0], secrets)
    start(newcomer, first_start)
    machines[newcomer].wait_for_log("hraft started successfully")
    wait_until(lambda: len(re.findall(r"^.*\b(?:voter|leader|follower)\b", run(newcomer, check), re.MULTILINE)) == 4, "all vote")


@pytest.mark.usefixtures("deployed")
def test_the_read_only_user_can_only_read_the_settings(cluster: ProcessCluster) -> None:
    shell(cluster, "hraft put web/settings/colour green; echo 'size = 1' > prod.toml")
    assert "green" in shell(cluster, first_block("operate/security.md", "A read-only user"))
    cluster.environment["HRAFT_TOKEN_FILE"] = "viewer.token"
    revision = shell(cluster, "hraft history web/settings/colour").split()[0]
    shell(cluster, "hraft put web/settings/colour red", code=7)
    shell(cluster, "hraft get web/orders/1", code=7)
    shell(cluster, "hraft import prod.toml --prefix web/settings/ --dry-run", code=7)
    shell(cluster, f"hraft undo web/settings/colour {revision} --dry-run", code=7)


def test_a_ci_job_imports_with_its_token_and_checks_without_a_cluster(cluster: ProcessCluster, deployed: Node) -> None:
    check, add_user, deploy = blocks_of("use/import.md", "Checking in CI")
    shell(cluster, f"mkdir app; echo 'page_size = 50' > prod.toml\n{add_user}")
    (cluster.folder / "app" / "settings.py").write_text(example("use/import.md", "class Settings"))
    cluster.environment["HRAFT_TOKEN_FILE"] = "ci.token"
    shell(cluster, deploy)
    assert "50" == shell(cluster, "hraft get web/settings/page_size").strip()

    deployed.terminate()
    del cluster.environment["HRAFT_TOKEN_FILE"]
    shell(cluster, check)
    assert "no such field" in shell(cluster, f"echo 'page_sise = 50' > prod.toml\n{check}", code=1)


@pytest.mark.usefixtures("deployed")
def test_staging_cannot_use_the_keys_of_production(cluster: ProcessCluster) -> None:
    shell(cluster, text_of("operate/deploying.md").partition("```sh\n")[2].partition("```")[0])
    assert 4 == len(set(re.findall(r"\S*web/\w+/", shell(cluster, "hraft history"))))
    program = shlex.join([sys.executable, "-c", example("operate/deploying.md", "APP_PREFIX")])
    assert "" == shell(cluster, f"APP_PREFIX=web/ HRAFT_TOKEN_FILE=web.token {program}")
    assert "" == shell(cluster, f"APP_PREFIX=staging/web/ HRAFT_TOKEN_FILE=web-staging.token {program}")
    assert "Forbidden" in shell(cluster, f"APP_PREFIX=web/ HRAFT_TOKEN_FILE=web-staging.token {program}", code=1)


@pytest.mark.usefixtures("node")
def test_the_keys_of_consul_are_copied(cluster: ProcessCluster) -> None:
    consul = """consul() { echo '[{"key": "web/name", "flags": 0, "value": "c2hvcA=="}]'; }\n"""
    shell(cluster, consul + first_block("integrate/migrating.md", "From Consul"))
    assert "shop" == shell(cluster, "hraft get web/name").strip()


@needs_program("curl")
def test_the_keys_of_hraftd_are_copied(cluster: ProcessCluster, node: Node) -> None:
    """A second cluster stands for hraftd, whose interface it has."""
    [old] = cluster.start(1, *PATIENT)
    old.ask("POST", "/key", {"user1": "batman", "user2": "robin"})
    shell(cluster, first_block("integrate/migrating.md", "From hraftd").replace("old.example:11000", old.http_address))
    assert ("batman", "robin") == (node.get("user1"), node.get("user2"))
