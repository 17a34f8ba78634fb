"""Run examples/shop as the deployment guide describes: three nodes with TLS and users, and two instances with a limited user."""

import http.client
import shlex
import shutil
import ssl
import subprocess
import sys
from contextlib import closing
from pathlib import Path

from tests.support.paths import ROOT
from tests.support.ports import free_ports
from tests.support.processes import PATIENCE_SECONDS, Node, ProcessCluster, Reply, wait_until

EXAMPLE = ROOT / "examples" / "shop"


def documented(page: str, text: str, replacements: dict[str, object] | None = None) -> str:
    """Return the command lines of a page that contain a text, with this test's values in place of the page's examples."""
    lines = (ROOT / page).read_text("utf-8").splitlines()
    script = "\n".join(line.strip() for line in lines if line.startswith("    ") and text in line)
    assert script, f"{page} has no command with {text!r}"
    for example, value in (replacements or {}).items():
        assert example in script
        script = script.replace(example, shlex.quote(str(value)))
    return script


class Instance:
    """A uvicorn server with the shop. It has its own directory for the token and the cache files, as on its own machine."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self.folder = folder
        self.log_path = folder.with_suffix(".log")
        [self.port] = free_ports(1)
        self.address = f"127.0.0.1:{self.port}"
        self._process: subprocess.Popen[bytes] | None = None

    def start(self, environment: dict[str, str], release: Path = EXAMPLE) -> None:
        options = ["--app-dir", str(release), "--port", str(self.port), "--no-access-log"]
        variables = {**environment, "SHOP_ADDRESS": self.address, "SHOP_REPORT_INTERVAL": "3s"}
        with self.log_path.open("ab") as log:
            earlier_length = len(self.log())
            self._process = subprocess.Popen(
                [sys.executable, "-m", "uvicorn", "shop:app", *options], cwd=self.folder, env=variables, stdout=log, stderr=log
            )
        wait_until(lambda: "Uvicorn running" in self.log()[earlier_length:], f"{self.folder.name} has started")

    def ask(self, method: str, path: str) -> Reply:
        with closing(http.client.HTTPConnection(self.address, timeout=PATIENCE_SECONDS)) as connection:
            connection.request(method, path)
            response = connection.getresponse()
            return Reply(response.status, response.read(), dict(response.getheaders()))

    def log(self) -> str:
        return self.log_path.read_text("utf-8")

    def terminate(self) -> None:
        self._process.terminate()
        self._process.wait(PATIENCE_SECONDS)

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()


class Deployment:
    """The nodes, the instances, and the shell of their operator."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self.cluster = cluster
        self.folder = cluster.folder
        self.secrets = self.folder / "secrets"
        self.nodes = [cluster.node() for _ in range(3)]
        self.endpoints = ",".join(f"https://{node.http_address}" for node in self.nodes)
        self.instances = [Instance(self.folder / f"shop{number}") for number in range(2)]
        self.web_token = self.instances[0].folder / "web.token"
        self.admin_token = self.secrets / "admin.token"
        self._commands_log = self.folder / "commands.log"
        self._lines_counts: dict[Path, int] = {}
        for name in ("settings.toml", "flags.yaml", "shop_settings.py"):
            shutil.copy(EXAMPLE / name, self.folder)

    # --- commands --------------------------------------------------------------------------------

    def as_admin(self, script: str) -> str:
        """Run shell commands with the admin's token, and return their output."""
        return self._run(script, self._environment(self.admin_token))

    def as_web(self, script: str) -> str:
        """Run shell commands with the token of the shop's user, and return their output."""
        return self._run(script, self._environment(self.web_token))

    def _environment(self, token: Path | None) -> dict[str, str]:
        variables = {name: value for name, value in self.cluster.environment.items() if not name.startswith("HRAFT_")}
        variables["HRAFT_ENDPOINTS"] = self.endpoints
        if token is not None:
            variables["HRAFT_CACERT"] = str(self.secrets / "ca.pem")
            variables["HRAFT_TOKEN_FILE"] = str(token)
        return variables

    def _run(self, script: str, environment: dict[str, str]) -> str:
        definition = f'hraft() {{ {shlex.quote(sys.executable)} -m hraft "$@"; }}'
        done = subprocess.run(
            ["bash", "-euc", f"{definition}\n{script}"],
            cwd=self.folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=3 * PATIENCE_SECONDS,
        )
        transcript = f"$ {script}\n{done.stdout}"
        with self._commands_log.open("a", encoding="utf-8") as log:
            log.write(transcript)
        assert 0 == done.returncode, transcript
        return done.stdout

    # --- nodes -----------------------------------------------------------------------------------

    def create_secrets(self) -> None:
        """Create the certificates and the admin."""

        def command(text: str) -> str:
            return documented("docs/operate/deploying.md", text, {"~/secrets": self.secrets})

        lines = [
            command("hraft certs ca"),
            f"echo 'a password for this test' | {command('hraft users add ~')}",
            command("hraft users token ~"),
            "host=localhost",
            command("hraft certs node"),
        ]
        self._run("\n".join(lines), self._environment(None))
        self.cluster.context = ssl.create_default_context(cafile=self.secrets / "ca.pem")

    def configure(self, node: Node, *, has_users: bool = True) -> None:
        """Give a node the options of the deployment guide."""
        node.join = self.nodes
        node.options = (
            "--bootstrap-expect=3",
            "--quota-mib=400",
            f"--cert={self.secrets / 'localhost.pem'}",
            f"--key={self.secrets / 'localhost-key.pem'}",
            f"--cacert={self.secrets / 'ca.pem'}",
            f"--join-auth={self.admin_token}",
            # With the default, a busy machine would cause elections.
            "--election-timeout=3000",
        )
        if has_users:
            node.options += (f"--auth=file:{self.secrets / 'users'}", "--require-auth")

    def start_nodes(self, *nodes: Node) -> None:
        for node in nodes:
            self.configure(node)
            node.start()
        for node in nodes:
            node.wait_until_started()

    # --- instances -------------------------------------------------------------------------------

    def send_token(self) -> None:
        """Replace the token file of each instance atomically with the operator's `web.token`."""
        for instance in self.instances:
            sent = instance.folder / "web.token.new"
            shutil.copy(self.folder / "web.token", sent)
            sent.replace(instance.folder / "web.token")

    def start_instances(self) -> None:
        for instance in self.instances:
            instance.start(self._environment(instance.folder / "web.token"))

    def restart_instance(self, instance: Instance, release: Path) -> None:
        instance.terminate()
        instance.start(self._environment(instance.folder / "web.token"), release)

    def write_release(self, price_name: str) -> Path:
        """Return a folder with a version of the shop and its current settings, in which the price has the given name."""
        release = self.folder / f"release-{price_name}"
        release.mkdir()
        for source in (EXAMPLE / "shop.py", EXAMPLE / "shop_settings.py", self.folder / "settings.toml"):
            (release / source.name).write_text(source.read_text("utf-8").replace("price_cents", price_name), "utf-8")
        return release

    def close(self) -> None:
        for instance in self.instances:
            instance.kill()

    # --- logs ------------------------------------------------------------------------------------

    def new_log_lines(self) -> list[str]:
        """Return the complete lines that the nodes, instances and commands have written since the last call."""
        found = []
        for path in (self._commands_log, *(each.log_path for each in (*self.nodes, *self.instances))):
            lines = path.read_text("utf-8", "replace").split("\n")[:-1]
            found += [f"{path.stem}: {line}" for line in lines[self._lines_counts.get(path, 0) :]]
            self._lines_counts[path] = len(lines)
        return found
