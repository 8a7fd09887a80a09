"""Stands in for the scheduler, the kubelet and the DNS of Kubernetes: runs the pods of one namespace as processes.

A pod has a network of its own with a new address, and a read-only root with its volumes. The image is the given binary with
the variables of docker/Dockerfile. Names follow the endpoints that the real controller computes; that of a Service is the
address of its last ready pod. Limits are not enforced, no container is restarted, and a deleted pod gets SIGTERM without
the pause of its preStop hook.
"""

import base64
import contextlib
import http.client
import itertools
import os
import re
import shlex
import ssl
import subprocess
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path

from .control_plane import ControlPlane, Json, Refused

DOCKERFILE = Path(__file__).resolve().parents[2] / "docker/Dockerfile"
IMAGE_ENV = dict(word.split("=") for line in re.findall("^ENV (.*)", DOCKERFILE.read_text(), re.M) for word in line.split())
NETWORK = "10.77.0"
ZONES = ["a", "b", "c"]
# The file of names keeps this size, so that one write replaces it and no reader finds it empty.
HOSTS_BYTES = 4000
PAUSE_SECONDS = 0.4


def shell(script: str) -> None:
    """Runs commands that must succeed."""
    subprocess.run(["bash", "-ec", script], check=True)


def now() -> str:
    """Returns the time as Kubernetes writes it."""
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


class Pod(threading.Thread):
    """Runs the containers of one pod, reports its state, and removes it from the API server when it has stopped."""

    def __init__(self, kubelet: "Kubelet", pod: Json, number: int) -> None:
        super().__init__(name=pod["metadata"]["name"], daemon=True)
        self.kubelet, self.pod, self.spec = kubelet, pod, pod["spec"]
        self.ip, self.link, self.home = f"{NETWORK}.{number}", f"pod{number}", kubelet.home / f"pod{number}"
        self.path, self.log = f"{kubelet.core}/pods/{self.name}", kubelet.home / f"{self.name}.{number}.log"
        self.volumes: dict[str, Path] = {}
        self.is_deleted = threading.Event()
        # The exit code of its last container, and whether that ended without being asked to.
        self.code: int | None = None
        self.has_ended_alone = False
        self.last_container: Json = {}

    def run(self) -> None:
        """Lives the life of the pod."""
        with self.kubelet.noting_errors():
            shell(f"""ip netns add {self.link}
                ip link add {self.link} master pods up type veth peer name eth0 netns {self.link}
                ip -n {self.link} address add {self.ip}/24 dev eth0
                ip -n {self.link} link set eth0 up; ip -n {self.link} link set lo up""")
            self.volumes = {volume["name"]: self.prepare(volume) for volume in self.spec["volumes"]}
            for container in [*self.spec.get("initContainers", []), *self.spec["containers"]]:
                self.last_container = container
                self.code = self.run_container(container)
                if self.code or self.is_deleted.is_set():
                    break
            shell(f"ip link delete {self.link}; ip netns delete {self.link}")
            has_phase = self.spec["restartPolicy"] == "Never"
            self.report(("Failed" if self.code else "Succeeded") if has_phase else "Running", is_ready=False)
            self.is_deleted.wait()
            self.kubelet.api.call("DELETE", self.path + "?gracePeriodSeconds=0")

    def run_container(self, container: Json) -> int:
        """Runs a container until it ends or the pod is deleted, and returns its exit code."""
        command = self.command(container)
        with self.log.open("a") as log:
            # A session of its own gives it a share of a busy processor, as a container has one.
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
        self.report("Running", is_ready=False)
        was_ready, failures = False, 0
        while process.poll() is None and not self.is_deleted.wait(PAUSE_SECONDS):
            if probe := container.get("readinessProbe"):
                failures = 0 if self.answers(container, probe) else failures + 1
                is_ready = failures == 0 or (was_ready and failures < probe["failureThreshold"])
                if is_ready != was_ready:
                    self.report("Running", is_ready=is_ready)
                was_ready = is_ready
                self.is_deleted.wait(probe["periodSeconds"] - PAUSE_SECONDS if is_ready else 0)
        self.has_ended_alone = process.poll() is not None
        if not self.has_ended_alone:
            self.kubelet.before_stop()
        process.terminate()
        return process.wait(self.spec["terminationGracePeriodSeconds"])

    def execute(self, *words: str) -> bytes:
        """Runs prkdb with the network, the variables and the files of the first container, as `kubectl exec` does."""
        container = self.spec["containers"][0] | {"name": f"exec-{time.monotonic_ns()}", "args": words}
        return subprocess.run(self.command(container), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, check=True).stdout

    def answers(self, container: Json, probe: Json) -> bool:
        """Returns whether a probe succeeds. As the kubelet, it does not verify the certificate."""
        get = probe["httpGet"]
        assert get["scheme"] == "HTTPS", get
        port = next(port["containerPort"] for port in container["ports"] if port["name"] == get["port"])
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        with contextlib.closing(http.client.HTTPSConnection(self.ip, port, context=tls, timeout=30)) as connection:
            try:
                connection.request("GET", get["path"])
                return connection.getresponse().status == 200
            except (OSError, http.client.HTTPException):
                return False

    def report(self, phase: str, is_ready: bool) -> None:
        """Stores the state of the pod."""
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now()}
        status: Json = {"phase": phase, "podIP": self.ip, "podIPs": [{"ip": self.ip}], "conditions": [ready]}
        if phase == "Failed" and self.last_container in self.spec["containers"]:
            # The failure policy of a Job reads the exit code.
            status["containerStatuses"] = [
                {"name": self.last_container["name"], "state": {"terminated": {"exitCode": self.code}}}
            ]
        self.kubelet.api.call("PATCH", self.path + "/status", {"status": status})

    def variables(self, container: Json) -> dict[str, str]:
        """Returns the variables of a container."""
        assert not self.spec["enableServiceLinks"], "the variables of Services are not made"
        metadata = self.pod["metadata"]
        env: dict[str, str] = {}
        fields = {f"metadata.labels['{name}']": value for name, value in metadata["labels"].items()}
        fields["metadata.name"] = metadata["name"]
        for source in container.get("envFrom", []):
            env |= self.kubelet.entries("secrets", source["secretRef"]["name"])
        for one in container.get("env", []):
            match one.get("valueFrom"):
                case {"fieldRef": field}:
                    env[one["name"]] = fields.get(field["fieldPath"], "")
                case {"configMapKeyRef": entry}:
                    env[one["name"]] = self.kubelet.entries("configmaps", entry["name"])[entry["key"]]
                case _:
                    env[one["name"]] = one["value"]
        return env

    def prepare(self, volume: Json) -> Path:
        """Returns the directory of a volume. That of a claim outlives the pod."""
        group = self.spec["securityContext"]["fsGroup"]
        if claim := volume.get("persistentVolumeClaim"):
            place = self.kubelet.claim(claim["claimName"])
            shell(f"chgrp -R {group} {place}; chmod -R g+rwX {place}")
            return place
        place, source = self.home / str(volume["name"]), volume.get("secret") or volume["configMap"]
        kind, owner = ("secrets", source["secretName"]) if "secret" in volume else ("configmaps", source["name"])
        place.mkdir(parents=True, exist_ok=True)
        for file, text in self.kubelet.entries(kind, owner).items():
            (place / file).write_text(text)
            (place / file).chmod(source["defaultMode"])
            os.chown(place / file, 0, group)
        return place

    def command(self, container: Json) -> list[str]:
        """Returns the command that builds the root of a container, and starts its program there."""
        env, root, user = self.variables(container), self.home / f"root-{container['name']}", self.spec["securityContext"]
        words = [re.sub(r"\$\((\w+)\)", lambda found: env.get(found[1], found[0]), word) for word in container["args"]]
        lines = [
            f"mkdir -p {root}; mount --bind {root} {root}; cd {root}; mkdir usr proc dev etc opt; mount -t proc proc proc",
            "touch etc/hosts opt/prkdb dev/null dev/urandom; ln -s usr/bin usr/lib usr/lib64 .; cp /etc/nsswitch.conf etc",
            "for path in usr etc/hosts dev/null dev/urandom; do mount --bind -r /$path $path; done",
            f"mount --bind -r {shlex.quote(str(self.kubelet.binary))} opt/prkdb",
        ]
        for mount in container["volumeMounts"]:
            place, options = f".{mount['mountPath']}", "-r" if mount.get("readOnly") else ""
            lines.append(f"mkdir -p {place}; mount --bind {options} {self.volumes[mount['name']]} {place}")
        lines.append(f"mount -o remount,ro,bind {root}")
        variables = [f"{name}={value}" for name, value in (IMAGE_ENV | env | {"PATH": "/opt:/usr/sbin"}).items()]
        chroot = ["chroot", f"--userspec={user['runAsUser']}:{user['runAsGroup']}", str(root)]
        lines.append("exec " + shlex.join(["env", "-i", *variables, *chroot, "prkdb", *words]))
        return ["nsenter", f"--net=/run/netns/{self.link}", "unshare", "--mount", "bash", "-ec", "\n".join(lines)]


class Kubelet(threading.Thread):
    """Starts and stops the pods of a namespace, with its files in `home`. It needs a network and mounts of its own."""

    def __init__(self, api: ControlPlane, namespace: str, binary: Path, home: Path) -> None:
        super().__init__(daemon=True)
        self.api, self.namespace, self.binary, self.home = api, namespace, binary, home
        self.core, self.hosts = f"/api/v1/namespaces/{namespace}", home / "hosts"
        # Every pod that has ever run, by its uid.
        self.pods: dict[str, Pod] = {}
        self.errors: list[str] = []
        # The time at which the newest pod began, and a call that may delay the SIGTERM of a deleted pod.
        self.last_start = 0.0
        self.before_stop: Callable[[], None] = lambda: None
        self.hosts.write_text("127.0.0.1 localhost\n")
        (home / "nsswitch.conf").write_text("hosts: files\n")
        shell(f"""mount -t tmpfs tmpfs /run
            mount --bind {self.hosts} /etc/hosts; mount --bind {home}/nsswitch.conf /etc/nsswitch.conf
            ip link add pods address 02:00:00:00:00:01 up type bridge; ip address add {NETWORK}.1/24 dev pods""")
        for zone in ZONES:
            machine = {"name": f"machine-{zone}", "labels": {"topology.kubernetes.io/zone": zone}}
            api.call("POST", "/api/v1/nodes", {"metadata": machine})

    @contextlib.contextmanager
    def noting_errors(self) -> Iterator[None]:
        """Keeps the error of a thread for the main one."""
        try:
            yield
        except Exception:
            self.errors.append(traceback.format_exc())

    def entries(self, kind: str, name: str) -> dict[str, str]:
        """Returns the entries of a Secret or a ConfigMap."""
        data = self.api.call("GET", f"{self.core}/{kind}/{name}")["data"]
        return {key: base64.b64decode(text).decode() if kind == "secrets" else text for key, text in data.items()}

    def claim(self, name: str) -> Path:
        """Returns the directory of a claim. A new claim of the same name has another one."""
        uid = self.api.call("GET", f"{self.core}/persistentvolumeclaims/{name}")["metadata"]["uid"]
        place = self.home / f"claim-{uid}"
        (place / "lost+found").mkdir(parents=True, exist_ok=True)
        return place

    def run(self) -> None:
        """Follows the pods and the endpoints."""
        numbers = itertools.count(2)
        with self.noting_errors():
            while True:
                for pod in self.api.call("GET", f"{self.core}/pods")["items"]:
                    uid = pod["metadata"]["uid"]
                    if not pod["spec"].get("nodeName"):
                        self.bind(pod["metadata"])
                    elif uid not in self.pods:
                        self.pods[uid] = Pod(self, pod, next(numbers))
                        self.last_start = time.monotonic()
                        self.pods[uid].start()
                    elif "deletionTimestamp" in pod["metadata"]:
                        self.pods[uid].is_deleted.set()
                self.publish_names()
                time.sleep(PAUSE_SECONDS)

    def bind(self, metadata: Json) -> None:
        """Assigns a pod to a machine, by its number."""
        zone = ZONES[(int(metadata["labels"].get("apps.kubernetes.io/pod-index", 1)) - 1) % len(ZONES)]
        binding = {"metadata": {"name": metadata["name"]}, "target": {"kind": "Node", "name": f"machine-{zone}"}}
        try:
            self.api.call("POST", f"{self.core}/pods/{metadata['name']}/binding", binding)
        except Refused as error:
            # The pod was deleted meanwhile.
            if error.status not in (404, 409):
                raise

    def publish_names(self) -> None:
        """Writes the names of the Services, and those of the pods of a headless one."""
        lines = ["127.0.0.1 localhost"]
        for part in self.api.call("GET", f"/apis/discovery.k8s.io/v1/namespaces/{self.namespace}/endpointslices")["items"]:
            labels = part["metadata"]["labels"]
            name = f"{labels['kubernetes.io/service-name']}.{self.namespace}.svc.cluster.local"
            ready = [one for one in part["endpoints"] or [] if one["conditions"]["ready"]]
            ready.sort(key=lambda one: one["targetRef"]["name"])
            lines += [f"{one['addresses'][0]} {name}" for one in ready[-1:]]
            lines += [f"{one['addresses'][0]} {one['hostname']}.{name}" for one in ready if "hostname" in one]
        text = "\n".join(lines).encode().ljust(HOSTS_BYTES, b"\n")
        assert len(text) == HOSTS_BYTES
        with self.hosts.open("r+b", buffering=0) as file:
            if file.read() != text:
                os.pwrite(file.fileno(), text, 0)
