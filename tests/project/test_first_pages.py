"""The pages that a newcomer reads first show the real output of their commands and programs."""

import os
import pty
import re
import shlex
import subprocess
import sys
from contextlib import ExitStack, suppress
from textwrap import dedent

import pytest

from tests.support.client_examples import DOCS, example, examples
from tests.support.pages import blocks_of, command_blocks
from tests.support.processes import PATIENCE_SECONDS, PATIENT, Node, ProcessCluster, wait_until
from tests.support.requirements import needs_program

pytestmark = [pytest.mark.integration, needs_program("bash")]

#: Times, cluster ids, free disk space and versions differ between runs.
VARYING = r"\d{4}-\d\d-\d\dT[\d:+-]+|\b[0-9a-f]{32}\b|[\d.]+ [MGT]iB|\b\d+\.\d+\.\d+\b"
#: The options that a cluster of one node leaves out.
ALONE = r"--bootstrap-expect 3|--join \S+ "


class Reader:
    """Runs the commands of a page in a terminal. The page's addresses stand for those of the test's nodes."""

    def __init__(self, cluster: ProcessCluster, page: str, addresses: dict[str, str]) -> None:
        self.cluster = cluster
        self.addresses = addresses
        text = (DOCS / page).read_text("utf-8")
        self._commands = [dedent(block) for block in command_blocks(text)]
        #: The outputs on the page that have not been compared yet.
        self.outputs = re.findall(r"```text\n(.*?)\n```", text, re.DOTALL)

    def localised(self, text: str) -> str:
        return re.sub(r"[\w.]+:1[12]\d{3}", lambda address: self.addresses.get(address[0], address[0]), text)

    def commands(self, words: str) -> str:
        """Return the page's first block of commands that has these words."""
        return self.localised(next(block for block in self._commands if words in block))

    def run(self, commands: str) -> str:
        """Run commands, and return what the terminal shows."""
        script = f'hraft() {{ python -m hraft "$@"; }}; python() {{ "{sys.executable}" "$@"; }}\n{commands}'
        environment = {**self.cluster.environment, "HOME": str(self.cluster.folder), "COLUMNS": "200", "NO_COLOR": "1"}
        screen, terminal = pty.openpty()
        streams = {"stdin": subprocess.DEVNULL, "stdout": terminal, "stderr": terminal}
        with subprocess.Popen(["bash", "-ec", script], cwd=self.cluster.folder, env=environment, **streams) as shell:
            os.close(terminal)
            output = b""
            with suppress(OSError):  # Linux reports the end of a terminal as an error.
                while piece := os.read(screen, 4096):
                    output += piece
            os.close(screen)
        if shell.returncode != 0:
            pytest.fail(output.decode())
        return output.decode()

    def start(self, node: Node, command: str) -> None:
        """Start a node with the command line of the page."""
        _, *words = shlex.split(command.replace("~", str(self.cluster.folder)))
        words[-1] = str(self.cluster.folder / words[-1])
        node.command = lambda: [*self.cluster.twist, *words]
        node.start().wait_for_log("hraft started successfully")

    def sees(self, get_output, varying: str = VARYING, is_excerpt: bool = False) -> None:
        """Wait until an output equals the page's next one. On the page, a line with `...` stands for any lines."""

        def normalised(text: str) -> str:
            return " ".join(re.sub(varying, "*", text).split())

        shown = normalised(self.localised(self.outputs.pop(0)))
        pattern = ".*".join(re.escape(part.strip()) for part in shown.split("..."))
        matches = re.search if is_excerpt else re.fullmatch
        with suppress(AssertionError):
            wait_until(lambda: matches(pattern, normalised(get_output())), "the output is that of the page")
            return
        assert shown == normalised(get_output())

    def sees_rows(self, commands: str, varying: str) -> None:
        """Compare a table with the page's next output. The order of its rows depends on the test's ports."""

        def in_order(text: str) -> str:
            return "\n".join(sorted(text.splitlines()))

        self.outputs[0] = in_order(self.localised(self.outputs[0]))
        self.sees(lambda: in_order(self.run(commands)), varying)


def with_any_number(*more: str) -> str:
    """Return a pattern for outputs whose counts also depend on the reader's speed."""
    return "|".join([VARYING, r"(?<![:\d])\d+\b", *more])


def test_the_tutorial(cluster: ProcessCluster) -> None:
    nodes = [cluster.node() for _ in range(3)]
    addresses = {f"localhost:1100{number}": node.http_address for number, node in enumerate(nodes)}
    addresses |= {f"localhost:1200{number}": node.raft_address for number, node in enumerate(nodes)}
    reader = Reader(cluster, "start/tutorial.md", addresses)
    starts = reader.commands("twist hraft").splitlines()
    starts[0] = starts[0].replace("hraft", reader.localised("hraft --haddr localhost:11000 --raddr localhost:12000"))
    for node, command in zip(nodes, starts, strict=True):
        reader.start(node, command)
    # The page shows a terminal. In the test's log file, a node adds the date, and leaves out the hint about Ctrl-C.
    reader.outputs[0] = reader.outputs[0].replace(" (press Ctrl-C to stop)", "")
    reader.sees(nodes[0].log, rf"{VARYING}|\d\d:\d\d:\d\d", is_excerpt=True)
    # A busy machine can cause an election, so the role, the term and the lag may differ.
    role = r"(?:leader|follower) +\d+ +\d+"
    assert reader.outputs[0].count(" leader ") == 1
    reader.sees_rows(reader.commands("hraft status"), f"{role}|{VARYING}")
    cluster.environment["HRAFT_ENDPOINTS"] = reader.commands("export").partition("=")[2].split()[0]

    output = reader.run(reader.commands("Good morning"))
    reader.sees(lambda: output)
    for name, program in zip(("hello.py", "greeter.py"), examples("start/tutorial.md"), strict=True):
        (cluster.folder / name).write_text(program)
    output = reader.run(reader.commands("hello.py"))
    reader.sees(lambda: output)

    with ExitStack() as stack:

        def start_copy(command: str) -> subprocess.Popen:
            _, *words = command.split()
            log = stack.enter_context((cluster.folder / words[-1]).open("w"))
            options = {"cwd": cluster.folder, "env": cluster.environment, "stdout": log, "stderr": log}
            copy = stack.enter_context(subprocess.Popen([sys.executable, "-u", *words], **options))
            stack.callback(copy.kill)
            return copy

        of_ann, of_bob = (cluster.folder / "Ann").read_text, (cluster.folder / "Bob").read_text
        first, second = reader.commands("greeter.py").splitlines()
        ann = start_copy(first)
        reader.sees(of_ann, is_excerpt=True)
        start_copy(second)
        wait_until(lambda: reader.run("hraft ls web/leaders/").count("greeter/") == 2, "Bob waits")
        assert of_bob() == ""
        reader.run(reader.commands("Good night"))
        reader.sees(of_ann, with_any_number(), is_excerpt=True)
        mistake, correction = reader.commands("pause_seconds").splitlines()
        reader.run(mistake)
        reader.outputs.insert(0, reader.outputs[0])
        reader.sees(of_ann, is_excerpt=True)
        reader.sees(of_bob, is_excerpt=True)
        reader.run(correction)

        nodes[0].kill()
        # The command fails until the new leader is elected.
        assert reader.outputs[0].count(" leader ") == 1
        reader.sees_rows("hraft status || true", rf"{role}|[\d.]+ [MGT]iB +\d+|{VARYING}")
        nodes[0].start().wait_for_log("hraft started successfully")
        ann.kill()
        reader.sees(of_bob, with_any_number(), is_excerpt=True)
    for node in nodes:
        node.terminate()
    reader.run(reader.commands("rm -r"))
    assert reader.outputs == []


@pytest.mark.not_in_production(reason="the page shows the revisions of a fresh store")
def test_the_calls_of_the_client_page(hraft_node, tmp_path) -> None:
    session = "\n".join(re.findall(r"```pycon\n(.*?)```", (DOCS / "use/client.md").read_text("utf-8"), re.DOTALL))
    assert "client.get(" in session
    (tmp_path / "session.txt").write_text(session)
    command = [sys.executable, "-m", "doctest", str(tmp_path / "session.txt")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    assert done.returncode == 0, done.stdout


def deploy(cluster: ProcessCluster, omissions: tuple[str, ...] = ("", "", "")) -> tuple[Reader, list[Node]]:
    """Start the cluster of deploying.md, with TLS and users. The environment is then that of its admin.

    `omissions` has a pattern for each machine to start, which matches the options to leave out there.
    """
    machines = {f"n{number}.example": cluster.node() for number in range(3)}
    addresses = {f"{host}:11000": node.http_address for host, node in machines.items()}
    addresses |= {f"{host}:12000": node.raft_address for host, node in machines.items()}
    reader = Reader(cluster, "operate/deploying.md", addresses)
    _, secrets, start, _ = blocks_of("operate/deploying.md", "systemd")
    secrets = secrets.replace("--host ", "--host localhost --host ")
    reader.run(f"exec <<< 'correct horse'; scp() {{ :; }}\n{secrets}")
    nodes = []
    for (host, node), omission in zip(machines.items(), omissions, strict=False):
        doubles = f"hostname() {{ echo {host}; }}; chown() {{ :; }}; systemctl() {{ :; }}\n"
        commands = re.sub(omission, "", start)
        reader.run(doubles + reader.localised(commands).replace("/etc/hraft", str(cluster.folder / "secrets")))
        options = (cluster.folder / "secrets" / "main.conf").read_text().removeprefix(f"HRAFT_OPTIONS=--advertise {host}")
        node.options = (*PATIENT, *options.split())
        nodes.append(node.start())
    for node in nodes:
        node.wait_for_log("hraft started successfully")
    cluster.environment.update(
        HRAFT_ENDPOINTS=",".join(f"https://{node.http_address}" for node in nodes),
        HRAFT_CACERT="secrets/ca.pem",
        HRAFT_TOKEN_FILE="secrets/admin.token",
    )
    return reader, nodes


def test_one_node_will_do(cluster: ProcessCluster) -> None:
    reader, _ = deploy(cluster, (ALONE,))
    assert "green" in reader.run("hraft put colour green; hraft get colour")


def test_a_single_node_can_get_more_members(cluster: ProcessCluster) -> None:
    reader, (first, second, _) = deploy(cluster, (ALONE, "--bootstrap-expect 3", "--bootstrap-expect 3"))

    def has_three_voters() -> bool:
        return "3 of 3 voters online" in reader.run("hraft doctor || true")

    wait_until(has_three_voters, "all three nodes are voters of one cluster")
    # The page advises --join for every node, which includes the first.
    first.terminate()
    first.options += ("--join", second.options[second.options.index("--join") + 1])
    first.start().wait_for_log("hraft started successfully")
    wait_until(has_three_voters, "the first node is back in its cluster")


def test_the_doctor_and_a_program_in_a_deployed_cluster(cluster: ProcessCluster) -> None:
    reader, _ = deploy(cluster)
    doctor = reader.commands("doctor").replace("/etc/hraft", "secrets")
    # The number of checks varies: a new node has not measured its free disk space yet, and a busy machine adds notes.
    reader.sees(lambda: reader.run(f"{doctor.strip()} || true"), rf"localhost:\d+|term \d+|\d+ checks|{VARYING}")
    # Now that the cluster has formed, the command must also exit with 0.
    assert "no problems found" in reader.run(doctor)

    user = [line for line in reader.commands("hraft users add web").splitlines() if "hraft users" in line]
    reader.run("\n".join([*user, "cp secrets/ca.pem ."]))
    program = reader.localised(example("use/client.md", "cacert="))
    environment = {name: value for name, value in cluster.environment.items() if not name.startswith("HRAFT_")}
    command = [sys.executable, "-c", program]
    assert "1\n" == subprocess.check_output(command, cwd=cluster.folder, env=environment, text=True, timeout=PATIENCE_SECONDS)


def test_the_backup_drill_leaves_the_running_cluster_alone(cluster: ProcessCluster) -> None:
    _, nodes = deploy(cluster)
    copy = cluster.node()
    reader = Reader(cluster, "operate/backups.md", {"localhost:11900": copy.http_address, "localhost:12900": copy.raft_address})
    reader.run("hraft put web/settings/colour green; hraft put web/orders/1 tea; hraft put web/orders/2 coffee")
    output = reader.run(reader.commands("hraft backup"))
    reader.sees(lambda: output, with_any_number())
    # If a command of the drill went to the real cluster, it would show this value.
    reader.run("hraft put web/settings/colour red")

    reader.outputs.pop(0)  # test_operator_pages.py compares the preview of a restore into the running cluster.
    output = reader.run(reader.commands("drill --no-users"))
    reader.sees(lambda: output)
    assert "--join" not in reader.commands("--haddr")
    reader.start(copy, reader.commands("--haddr"))
    output = reader.run(reader.commands("hraft -e"))
    reader.sees(lambda: output)
    assert "no problems found" in reader.run("hraft doctor")
    copy.terminate()
    reader.run(reader.commands("rm -r"))

    # test_operator_pages.py compares the outputs of `hraft recover` and `hraft log verify`.
    assert ["node", "damaged:"] == [output.split()[0] for output in reader.outputs]
    assert not (cluster.folder / "drill").exists()
    assert "red" == reader.run("hraft get web/settings/colour").strip()
    for node in nodes:
        assert copy.raft_address not in node.log()
        assert node.raft_address not in copy.log()
        assert node.http_address not in copy.log()
