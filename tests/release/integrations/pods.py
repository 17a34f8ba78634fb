"""Plays Kubernetes for one StatefulSet: each pod is a process with namespaces of its own for the network and for mounts.

Arguments, variables, the user, mounts and probes come from the manifest. A hosts file plays DNS, and a proxy plays the Service.
Names, endpoints, Secrets and readiness change as late as in a real Kubernetes. Needs root and iproute2.
"""

import compileall
import http.client
import itertools
import os
import re
import select
import shlex
import shutil
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import yaml

import hraft
from tests.release.chaos.namespaces import HUB, Namespaces
from tests.support.processes import PATIENCE_SECONDS, wait_until

SOURCE = Path(hraft.__file__).resolve().parent.parent
#: Probes do not verify certificates, and have none.
_PROBE_CONTEXT = ssl._create_unverified_context()
#: CoreDNS keeps each answer for this time, also that a name does not exist.
NAME_CACHE_SECONDS = 30
#: How long a change of a pod takes to reach the Service on all machines.
ENDPOINT_LAG_SECONDS = 2
#: A kubelet updates a mounted Secret within about a minute. Each does so at another time.
SECRET_LAG_SECONDS = (15, 75, 45, 30, 60)
_PORT = 11000


def missing() -> str | None:
    """Return why pods cannot be played here; None if they can."""
    for program in ("ip", "unshare", "setpriv", "mount", "chroot"):
        if shutil.which(program) is None:
            return f"{program} is not installed (on Debian: apt-get install iproute2 util-linux)"
    try:
        with closing(Namespaces()) as network:
            command = [*network.add("probe").prefix, "unshare", "--mount", "mount", "-t", "tmpfs", "probe", "/etc"]
            subprocess.run(command, check=True, capture_output=True)
    except (OSError, subprocess.CalledProcessError) as error:
        return f"namespaces are not permitted here: {error}"
    return None


class Lagging:
    """A value that follows another one as late as a cache can: the cache was filled just before the change."""

    def __init__(self, value: object) -> None:
        self.value = value
        self._outdated_at = None

    def follow(self, present: object, lag_seconds: float) -> None:
        """Take the present value if this one has been outdated for the given time."""
        if present != self.value and self._outdated_at is None:
            self._outdated_at = time.monotonic()
        if self._outdated_at is not None and time.monotonic() - self._outdated_at >= lag_seconds:
            self.value, self._outdated_at = present, None


class ClusterIp:
    """The address of a Service. It passes each connection to the next endpoint, and tries no other one if that fails."""

    host = HUB

    def __init__(self, network: Namespaces, endpoints: Callable[[], list[str]]) -> None:
        self._network, self._endpoints = network, endpoints
        self._port = network.new_socket()
        self._port.bind((self.host, _PORT))
        self._port.listen()
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        """Accept no more connections."""
        self._port.shutdown(socket.SHUT_RDWR)
        self._port.close()

    def _accept(self) -> None:
        with suppress(OSError):
            for number in itertools.count():
                client, _ = self._port.accept()
                if hosts := self._endpoints():
                    arguments = (client, self._network.new_socket(), hosts[number % len(hosts)])
                    threading.Thread(target=self._relay, args=arguments, daemon=True).start()
                else:
                    client.close()

    def _relay(self, client: socket.socket, server: socket.socket, host: str) -> None:
        with client, server, suppress(OSError):
            server.connect((host, _PORT))
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                for source in select.select([client, server], [], [])[0]:
                    if not (data := source.recv(65536)):
                        return
                    (server if source is client else client).sendall(data)


class Pod:
    """A pod with one container. It has a new address, and keeps it when the container is restarted."""

    def __init__(self, kubernetes: Kubernetes, name: str, spec: dict) -> None:
        self.name, self.spec = name, spec
        [self.container] = spec["containers"]
        self.is_ready = False
        self.is_terminating = False
        #: Held while the kubelet looks after this pod.
        self.lock = threading.Lock()
        self.process = None
        self._kubernetes = kubernetes
        self._has_started = False
        self._failures_count = 0
        #: When each probe runs next.
        self._probes_at: dict[str, float] = {}
        #: For each mounted Secret, its volume and the version in it.
        self._secrets: dict[str, tuple[Path, Lagging]] = {}
        unique_name = f"{name}-{next(kubernetes.numbers)}"
        self.place = kubernetes.network.add(unique_name)
        self.log_path = kubernetes.folder / f"{unique_name}.log"
        self._variables = {}
        for variable in self.container.get("env", ()):
            field = variable.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
            self._variables[variable["name"]] = {"metadata.name": name}[field] if field else self._expanded(variable["value"])
        volumes = {volume["name"]: self._directory_of(volume, unique_name) for volume in spec["volumes"]}
        assert not any("subPath" in mount for mount in self.container["volumeMounts"]), "such a mount is never updated"
        self._mounts = [(volumes[mount["name"]], mount["mountPath"]) for mount in self.container["volumeMounts"]]

    def _expanded(self, text: str) -> str:
        return re.sub(r"\$\((\w+)\)", lambda match: self._variables[match[1]], text)

    def _directory_of(self, volume: dict, unique_name: str) -> Path:
        """Prepare a volume as the kubelet does: root owns it, and the group of the pod has access."""
        group = self.spec["securityContext"]["fsGroup"]
        claim = volume.get("persistentVolumeClaim", {}).get("claimName")
        if claim and (self._kubernetes.claims / claim).exists():
            return (self._kubernetes.claims / claim).resolve()
        directory = self._kubernetes.folder / f"{unique_name}-{volume['name']}"
        directory.mkdir()
        os.chown(directory, 0, group)
        directory.chmod(0o2775)
        if claim:
            (self._kubernetes.claims / claim).symlink_to(directory)
            (directory / "lost+found").mkdir(0o700)
        elif "secret" in volume:
            self._secrets[volume["secret"]["secretName"]] = directory, Lagging(None)
            self._update_secret(volume["secret"], 0)
        return directory

    def update_secrets(self, lag_seconds: float) -> None:
        """Mount the new version of each Secret that has been outdated for the given time."""
        for volume in self.spec["volumes"]:
            if "secret" in volume:
                self._update_secret(volume["secret"], lag_seconds)

    def _update_secret(self, secret: dict, lag_seconds: float) -> None:
        """Replace all files at once, by changing one link, as the kubelet does."""
        directory, version = self._secrets[secret["secretName"]]
        version.follow((self._kubernetes.secrets / secret["secretName"]).resolve(), lag_seconds)
        files = directory / f"..{version.value.name}"
        if files.exists():
            return
        files.mkdir(0o755)
        for source in version.value.iterdir():
            shutil.copyfile(source, files / source.name)
            (files / source.name).chmod(secret["defaultMode"] | 0o440)
            with suppress(FileExistsError):
                (directory / source.name).symlink_to(f"..data/{source.name}")
        (directory / "..new").symlink_to(files.name)
        (directory / "..new").replace(directory / "..data")

    def command(self, words: list[str]) -> list[str]:
        """Return a command line that runs a program in this pod. It can only write to the volumes.

        More words can be appended to the result.
        """
        folder, security = self._kubernetes.folder, self.spec["securityContext"]
        source = self._kubernetes.images[self.container["image"]]
        programs = ("/usr", "/bin", "/lib", "/lib64", sys.base_prefix, sys.prefix, source, folder / "bin")
        mounts = [(folder / "etc", "/etc"), *self._mounts, *((path, path) for path in programs if os.path.exists(path))]
        root = folder / "root"
        script = [["umask", "022"], ["mount", "-t", "tmpfs", "-o", "mode=755", "root", root]]
        for outside, inside in [*mounts, ("/dev", "/dev"), ("/proc", "/proc")]:
            script.append(["mount", "--rbind", "-o", "X-mount.mkdir", outside, f"{root}{inside}"])
        variables = {**self._variables, "PATH": f"{folder / 'bin'}:/usr/bin:/bin", "PYTHONPATH": source, "PYTHONUNBUFFERED": 1}
        user = ["setpriv", "--reuid", security["runAsUser"], "--regid", security["runAsGroup"], "--groups", security["fsGroup"]]
        environment = ["env", "-i", *(f"{name}={value}" for name, value in variables.items())]
        script.append(["exec", "chroot", root, *user, "--no-new-privs", *environment, *words])
        text = " && ".join(shlex.join(map(str, line)) for line in script)
        return [*self.place.prefix, "unshare", "--mount", "sh", "-c", f'{text} "$@"', "sh"]

    def start(self) -> None:
        """Start the container."""
        words = [self._expanded(word) for word in self.container["command"] + self.container.get("args", [])]
        self.is_ready = self._has_started = False
        for kind in ("startupProbe", "readinessProbe"):
            self._probe_after(kind, self.container.get(kind, {}).get("initialDelaySeconds", 0))
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(self.command(words), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def stop(self) -> None:
        """Run the hook preStop, and then stop the container. Afterwards, nothing answers at the address of the pod."""
        try:
            if hook := self.container.get("lifecycle", {}).get("preStop"):
                grace_seconds = self.spec["terminationGracePeriodSeconds"] * self._kubernetes.time_scale
                with suppress(subprocess.TimeoutExpired):
                    subprocess.run(self.command(hook["exec"]["command"]), check=True, timeout=grace_seconds)
            self.process.terminate()
            self.process.wait(PATIENCE_SECONDS)
            subprocess.run([*self.place.prefix, "ip", "link", "del", "eth0"], check=True)
        finally:
            self.process.kill()

    def connect(self, port: int, seconds: float) -> http.client.HTTPConnection:
        """Return an HTTPS connection to a port of the pod."""
        return _connect(self._kubernetes.network, self.place.http_host, port, seconds)

    def passes(self, kind: str) -> bool:
        """Run a probe. One that the container does not have passes."""
        if kind not in self.container:
            return True
        request = self.container[kind]["httpGet"]
        assert "HTTPS" == request["scheme"]
        [port] = [port["containerPort"] for port in self.container["ports"] if port["name"] == request["port"]]
        with suppress(OSError, http.client.HTTPException), closing(self.connect(port, 2)) as connection:
            connection.request("GET", request["path"])
            return 200 <= connection.getresponse().status < 400
        return False

    def probe(self) -> None:
        """Run the probe that is due, if any, and update `is_ready`."""
        kind = "readinessProbe" if self._has_started else "startupProbe"
        if time.monotonic() < self._probes_at[kind]:
            return
        probe = self.container.get(kind, {})
        self._probe_after(kind, probe.get("periodSeconds", 10))
        has_passed = self.passes(kind)
        if self._has_started:
            self._failures_count = 0 if has_passed else self._failures_count + 1
            self.is_ready = has_passed or (self.is_ready and self._failures_count < probe.get("failureThreshold", 3))
        else:
            self._has_started = has_passed

    def _probe_after(self, kind: str, seconds: float) -> None:
        self._probes_at[kind] = time.monotonic() + seconds * self._kubernetes.time_scale

    def log(self) -> str:
        """Return the output of all containers that the pod has had."""
        return self.log_path.read_text("utf-8")


def _connect(network: Namespaces, host: str, port: int, seconds: float) -> http.client.HTTPConnection:
    connection = http.client.HTTPConnection(host, port)
    with network.new_socket() as plain:
        plain.settimeout(seconds)
        plain.connect((host, port))
        connection.sock = _PROBE_CONTEXT.wrap_socket(plain)
    return connection


#: The commands of kubectl that a line of the shell combines with others. `replace` reads the words of `create`.
_KUBECTL = """
kubectl() {
    shift 2
    case "$1 $2" in
        "get pods") (cd "$played/exec" && printf 'pod/%s\\n' hraft-[0-9]) ;;
        "exec -i") sh "$played/exec/$3" "${@:5}" ;;
        "exec "*) sh "$played/exec/${2#pod/}" "${@:4}" < /dev/null ;;
        "create secret") if [[ $* = *--dry-run=client* ]]; then echo "${@:4}"; else store_secret "${@:4}"; fi ;;
        "replace -f") store_secret $(cat) ;;
        *) echo "not played: kubectl $*" >&2; exit 1 ;;
    esac
}
store_secret() {
    local version file word
    version=$(mktemp -d -p "$played/secrets")
    for word in "$@"; do
        file=${word#--from-file=}
        [ "$file" = "$word" ] || cp "${file#*=}" "$version/${file%=*}" || return
    done
    ln -s "$version" "$version.link" && mv -T "$version.link" "$played/secrets/$1"
}
"""


class Kubernetes:
    """The controller of the StatefulSet, the kubelets, DNS, and the part of kubectl that docs/operate/kubernetes.md uses."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.claims, self.secrets = folder, folder / "claims", folder / "secrets"
        #: The factor for all delays of Kubernetes, including those in the manifest. The nodes always run in real time.
        self.time_scale = 1.0
        #: Defines `kubectl` in bash, for the commands that `Kubernetes.kubectl` does not carry out.
        self.shell_functions = f"played={shlex.quote(str(folder))}{_KUBECTL}"
        for name in ("claims", "secrets", "exec", "root", "etc", "bin"):
            (folder / name).mkdir()
        (folder / "etc" / "nsswitch.conf").write_text("hosts: files\n")
        (folder / "etc" / "host.conf").write_text("multi on\n")
        with suppress(FileNotFoundError):
            shutil.copy("/etc/ld.so.cache", folder / "etc")
        for program, module in (("hraft", "hraft"), ("twist", "twisted")):
            (folder / "bin" / program).write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m {module} "$@"\n')
            (folder / "bin" / program).chmod(0o755)
        self.network = Namespaces()
        self.numbers = itertools.count()
        self.images: dict[str, Path] = {}
        self.pods: dict[str, Pod] = {}
        #: Pods of the StatefulSet that get no machine for now.
        self.pending: set[str] = set()
        #: The name of the pod for each container that ended by itself.
        self.restarts: list[str] = []
        self._services: dict[str, dict] = {}
        self._set: dict = {}
        self._names: dict[str, Lagging] = {}
        self._endpoints = Lagging([])
        self._cluster_ip = ClusterIp(self.network, lambda: self._endpoints.value)
        self._is_over = threading.Event()
        # A probe that waits for a response must not delay DNS and the Service.
        self._threads = [
            threading.Thread(target=self._repeat, args=[job], daemon=True) for job in (self._supervise, self._publish)
        ]
        for thread in self._threads:
            thread.start()

    def add_image(self, image: str, source: Path) -> None:
        """Let an image have the hraft in a directory."""
        compileall.compile_dir(source / "hraft", quiet=1)  # Pods cannot write there.
        self.images[image] = source

    def close(self) -> None:
        """Kill all pods."""
        self._is_over.set()
        for thread in self._threads:
            thread.join()
        for pod in self.pods.values():
            pod.process.kill()
            pod.process.wait()
        self._cluster_ip.close()
        self.network.close()

    def connect(self, port: int, seconds: float) -> http.client.HTTPConnection:
        """Return an HTTPS connection to the Service for clients."""
        return _connect(self.network, ClusterIp.host, port, seconds)

    # --- kubelets and DNS ------------------------------------------------------------------------

    def _repeat(self, job: Callable[[], None]) -> None:
        while not self._is_over.wait(0.1):
            job()

    def _supervise(self) -> None:
        """Restart containers that have ended, run probes, and update Secrets."""
        for pod, lag_seconds in zip(self.pods.copy().values(), itertools.cycle(SECRET_LAG_SECONDS)):
            with pod.lock:
                if pod.is_terminating:
                    continue
                if pod.process.poll() is not None:
                    self.restarts.append(pod.name)
                    pod.start()
                pod.probe()
                pod.update_secrets(lag_seconds * self.time_scale)

    def _publish(self) -> None:
        """Let DNS and the Service follow the pods."""
        lines, names, endpoints = ["127.0.0.1 localhost"], {}, []
        for name, service in self._services.copy().items():
            domain, spec = f"{name}.{service['metadata']['namespace']}.svc", service["spec"]
            is_selected = self._set and spec["selector"].items() <= self._set["template"]["metadata"]["labels"].items()
            pods = [pod for pod in self.nodes() if is_selected and (pod.is_ready or spec.get("publishNotReadyAddresses"))]
            if spec.get("clusterIP") != "None":
                lines.append(f"{ClusterIp.host} {domain}")
                endpoints = [pod.place.http_host for pod in pods]
            elif name == self._set.get("serviceName"):
                names = {f"{pod.name}.{domain}": pod.place.http_host for pod in pods}
        self._endpoints.follow(endpoints, ENDPOINT_LAG_SECONDS * self.time_scale)
        for name in sorted({*names, *self._names}):
            answer = self._names.setdefault(name, Lagging(None))
            answer.follow(names.get(name), (ENDPOINT_LAG_SECONDS + NAME_CACHE_SECONDS) * self.time_scale)
            if answer.value:
                lines.append(f"{answer.value} {name}")
        (self.folder / "etc" / "new").write_text("\n".join([*lines, ""]))
        (self.folder / "etc" / "new").replace(self.folder / "etc" / "hosts")

    def nodes(self) -> list[Pod]:
        """Return the pods of the StatefulSet."""
        return [pod for name, pod in sorted(self.pods.copy().items()) if re.fullmatch(r"hraft-\d", name)]

    def wait_until_ready(self) -> None:
        """Wait until all pods of the StatefulSet are ready."""
        wait_until(lambda: all(pod.is_ready for pod in self.nodes()), "all pods are ready", 2 * PATIENCE_SECONDS)

    def wait_for_endpoints(self) -> None:
        """Wait until the Service leads to all pods of the StatefulSet."""
        hosts = [pod.place.http_host for pod in self.nodes()]
        wait_until(lambda: self._endpoints.value == hosts, "the Service has all pods")

    def create(self, name: str, spec: dict) -> None:
        """Create and start a pod."""
        pod = Pod(self, name, spec)
        pod.start()
        (self.folder / "exec" / name).write_text(f'exec {shlex.join(pod.command([]))} "$@"\n')
        self.pods[name] = pod

    def delete(self, *names: str) -> None:
        """Stop pods at the same time. The Service drops them meanwhile, and not before."""
        pods = [self.pods[name] for name in names]
        for pod in pods:
            with pod.lock:
                pod.is_terminating, pod.is_ready = True, False
        with ThreadPoolExecutor() as kubelets:
            list(kubelets.map(Pod.stop, pods))
        for name in names:
            del self.pods[name]
            (self.folder / "exec" / name).unlink()

    # --- the controller --------------------------------------------------------------------------

    def reconcile(self) -> None:
        """Delete and create pods until the StatefulSet has its number."""
        wanted = [f"hraft-{number}" for number in range(self._set["replicas"])]
        self.delete(*(pod.name for pod in self.nodes() if pod.name not in wanted))
        for name in wanted:
            if name not in self.pods and name not in self.pending:
                if self._set.get("podManagementPolicy") != "Parallel":
                    self.wait_until_ready()
                self.create(name, self._spec_of(name))

    def _spec_of(self, name: str) -> dict:
        spec = self._set["template"]["spec"]
        names = [claim["metadata"]["name"] for claim in self._set["volumeClaimTemplates"]]
        claims = [{"name": each, "persistentVolumeClaim": {"claimName": f"{each}-{name}"}} for each in names]
        return {**spec, "volumes": spec["volumes"] + claims}

    def apply(self, objects: list[dict]) -> None:
        """Create or change objects. Return after the rolling update, if the pods have changed."""
        for each in objects:
            name = each["metadata"]["name"]
            if each["kind"] == "Service":
                self._services[name] = each
            elif each["kind"] == "Pod":
                self.create(name, each["spec"])
            elif each["kind"] == "StatefulSet":
                self._set = each["spec"]
                self.reconcile()
                for pod in reversed(self.nodes()):
                    if pod.spec != self._spec_of(pod.name):
                        self.delete(pod.name)
                        self.reconcile()
                        self.wait_until_ready()

    def kubectl(self, words: list[str], directory: Path) -> None:
        """Carry out a command of kubectl, with files in a directory."""
        match words[2:] if words[0] == "-n" else words:
            case ["apply", "-f", file]:
                self.apply(list(yaml.safe_load_all((directory / file).read_text("utf-8"))))
            case ["rollout", "status", "statefulset", "hraft", "--timeout", _]:
                self.wait_until_ready()
            case ["scale", "statefulset", "hraft", "--replicas", count]:
                self._set["replicas"] = int(count)
                self.reconcile()
            case ["delete", "pvc", "-l", _]:
                self.kubectl(["delete", "pvc", *os.listdir(self.claims)], directory)
            case ["delete", "pvc", *names]:
                # A pod that still runs keeps its mount.
                for name in set(names) - {"--wait=false"}:
                    (self.claims / name).unlink()
            case ["delete", "pod", *names]:
                self.delete(*names)
                self.reconcile()
            case ["wait", "--for=condition=Ready", pod, "--timeout", _]:
                wait_until(lambda: self.pods[pod.removeprefix("pod/")].is_ready, f"{pod} is ready")
            case _:
                raise AssertionError(f"not played: kubectl {words}")
