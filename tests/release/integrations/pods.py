"""Plays Kubernetes for one StatefulSet: each pod is a process with namespaces of its own for the network and for mounts.

Arguments, variables, the user, mounts and probes come from the manifest. A hosts file plays DNS. Needs root and iproute2.
"""

from __future__ import annotations

import compileall
import http.client
import itertools
import os
import re
import shlex
import shutil
import ssl
import subprocess
import sys
import threading
from contextlib import closing, suppress
from pathlib import Path

import yaml

import hraft
from tests.release.chaos.namespaces import Namespaces
from tests.support.processes import PATIENCE_SECONDS, wait_until

SOURCE = Path(hraft.__file__).resolve().parent.parent
#: Probes do not verify certificates, and have none.
_PROBE_CONTEXT = ssl._create_unverified_context()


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


class Pod:
    """A pod with one container. It has a new address, and keeps it when the container is restarted."""

    def __init__(self, kubernetes: Kubernetes, name: str, spec: dict) -> None:
        self.name, self.spec = name, spec
        [self.container] = spec["containers"]
        self.is_ready = False
        self.process = None
        self._kubernetes = kubernetes
        self._has_started = False
        unique_name = f"{name}-{next(kubernetes.numbers)}"
        self.place = kubernetes.network.add(unique_name)
        self.log_path = kubernetes.folder / f"{unique_name}.log"
        self._variables = {}
        for variable in self.container.get("env", ()):
            field = variable.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
            self._variables[variable["name"]] = {"metadata.name": name}[field] if field else self._expanded(variable["value"])
        volumes = {volume["name"]: self._directory_of(volume, unique_name) for volume in spec["volumes"]}
        self._mounts = [(volumes[mount["name"]], mount["mountPath"]) for mount in self.container["volumeMounts"]]

    def _expanded(self, text: str) -> str:
        return re.sub(r"\$\((\w+)\)", lambda match: self._variables[match[1]], text)

    def _directory_of(self, volume: dict, unique_name: str) -> Path:
        """Prepare a volume as the kubelet does: root owns it, and the group of the pod has access."""
        group = self.spec["securityContext"]["fsGroup"]
        claim = volume.get("persistentVolumeClaim", {}).get("claimName")
        directory = self._kubernetes.claims / claim if claim else self._kubernetes.folder / f"{unique_name}-{volume['name']}"
        if directory.exists():
            return directory
        directory.mkdir()
        os.chown(directory, 0, group)
        directory.chmod(0o2775)
        if claim:
            (directory / "lost+found").mkdir(0o700)
        elif "secret" in volume:
            (directory / "..1").mkdir(0o755)
            (directory / "..data").symlink_to("..1")
            for key, data in self._kubernetes.secrets[volume["secret"]["secretName"]].items():
                (directory / "..1" / key).write_bytes(data)
                (directory / "..1" / key).chmod(volume["secret"]["defaultMode"] | 0o440)
                (directory / key).symlink_to(f"..data/{key}")
        return directory

    def command(self, words: list[str]) -> list[str]:
        """Return a command line that runs a program in this pod. It can only write to the volumes."""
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
        return [*self.place.prefix, "unshare", "--mount", "sh", "-c", text]

    def start(self) -> None:
        """Start the container."""
        words = [self._expanded(word) for word in self.container["command"] + self.container.get("args", [])]
        self.is_ready = self._has_started = False
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(self.command(words), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def connect(self, port: int, seconds: float) -> http.client.HTTPConnection:
        """Return an HTTPS connection to a port of the pod."""
        connection = http.client.HTTPConnection(self.place.http_host, port)
        plain = self._kubernetes.network.new_socket()
        with plain:
            plain.settimeout(seconds)
            plain.connect((self.place.http_host, port))
            connection.sock = _PROBE_CONTEXT.wrap_socket(plain)
        return connection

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
        """Find out whether the pod is ready. Unlike the kubelet, this believes the first failure."""
        self._has_started = self._has_started or self.passes("startupProbe")
        self.is_ready = self._has_started and self.passes("readinessProbe")

    def log(self) -> str:
        """Return the output of all containers that the pod has had."""
        return self.log_path.read_text("utf-8")


class Kubernetes:
    """The controller of the StatefulSet, the kubelets, DNS, and the part of kubectl that docs/kubernetes.md uses."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.claims = folder, folder / "claims"
        for name in ("claims", "root", "etc", "bin"):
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
        self.secrets: dict[str, dict[str, bytes]] = {}
        self.pods: dict[str, Pod] = {}
        #: Pods of the StatefulSet that get no machine for now.
        self.pending: set[str] = set()
        #: The name of the pod for each container that ended by itself.
        self.restarts: list[str] = []
        self._services: dict[str, dict] = {}
        self._set: dict = {}
        self._lock = threading.RLock()
        self._is_over = threading.Event()
        self._kubelet = threading.Thread(target=self._supervise, daemon=True)
        self._kubelet.start()

    def add_image(self, image: str, source: Path) -> None:
        """Let an image have the hraft in a directory."""
        compileall.compile_dir(source / "hraft", quiet=1)  # Pods cannot write there.
        self.images[image] = source

    def close(self) -> None:
        """Kill all pods."""
        self._is_over.set()
        self._kubelet.join()
        for pod in self.pods.values():
            pod.process.kill()
            pod.process.wait()
        self.network.close()

    # --- kubelets and DNS ------------------------------------------------------------------------

    def _supervise(self) -> None:
        while not self._is_over.wait(0.2):
            with self._lock:
                for pod in self.pods.values():
                    if pod.process.poll() is not None:
                        self.restarts.append(pod.name)
                        pod.start()
                    pod.probe()
                self._publish_names()

    def _publish_names(self) -> None:
        lines = ["127.0.0.1 localhost"]
        for name, service in self._services.items():
            domain, spec = f"{name}.{service['metadata']['namespace']}.svc", service["spec"]
            for pod in self.nodes():
                is_selected = spec["selector"].items() <= self._set["template"]["metadata"]["labels"].items()
                if is_selected and (pod.is_ready or spec.get("publishNotReadyAddresses")):
                    has_own_name = spec.get("clusterIP") == "None" and name == self._set["serviceName"]
                    lines.append(f"{pod.place.http_host} {f'{pod.name}.{domain}' if has_own_name else domain}")
        (self.folder / "etc" / "new").write_text("\n".join([*lines, ""]))
        (self.folder / "etc" / "new").replace(self.folder / "etc" / "hosts")

    def nodes(self) -> list[Pod]:
        """Return the pods of the StatefulSet."""
        return [pod for name, pod in sorted(self.pods.copy().items()) if re.fullmatch(r"hraft-\d", name)]

    def wait_until_ready(self) -> None:
        """Wait until all pods of the StatefulSet are ready."""
        wait_until(lambda: all(pod.is_ready for pod in self.nodes()), "all pods are ready")

    def create(self, name: str, spec: dict) -> None:
        """Create and start a pod."""
        pod = Pod(self, name, spec)
        pod.start()
        with self._lock:
            self.pods[name] = pod

    def delete(self, *names: str) -> None:
        """Stop pods at the same time. Afterwards, nothing answers at their addresses."""
        with self._lock:
            pods = [self.pods.pop(name) for name in names]
        try:
            for pod in pods:
                pod.process.terminate()
            for pod in pods:
                pod.process.wait(PATIENCE_SECONDS)
                subprocess.run([*pod.place.prefix, "ip", "link", "del", "eth0"], check=True)
        finally:
            for pod in pods:
                pod.process.kill()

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
                with self._lock:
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
            case ["create", "secret", "generic", name, *options]:
                files = [option.removeprefix("--from-file=").split("=") for option in options]
                self.secrets[name] = {file[0]: (directory / file[-1]).read_bytes() for file in files}
            case ["scale", "statefulset", "hraft", "--replicas", count]:
                self._set["replicas"] = int(count)
                self.reconcile()
            case ["delete", "pvc", "-l", _]:
                self.kubectl(["delete", "pvc", *os.listdir(self.claims)], directory)
            case ["delete", "pvc", *names]:
                # A pod that still runs keeps its mount.
                for name in set(names) - {"--wait=false"}:
                    (self.claims / name).rename(self.folder / f"deleted-{next(self.numbers)}")
            case ["delete", "pod", *names]:
                self.delete(*names)
                self.reconcile()
            case ["wait", "--for=condition=Ready", pod, "--timeout", _]:
                wait_until(lambda: self.pods[pod.removeprefix("pod/")].is_ready, f"{pod} is ready")
            case _:
                raise AssertionError(f"not played: kubectl {words}")
