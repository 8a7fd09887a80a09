"""Runs etcd, the API server and some controllers of Kubernetes on loopback, and calls them.

The ports are fixed and nothing is stopped, so the caller needs network and process namespaces of its own.
"""

import http.client
import json
import os
import secrets
import socket
import ssl
import subprocess
import threading
from pathlib import Path
from typing import Any

from .nodes import TIME_LIMIT_SECONDS, wait_until

Json = dict[str, Any]
API_PORT = 6443
CONTROLLERS = "statefulset,job,serviceaccount,endpointslice,disruption"


class Refused(Exception):
    """The API server has answered with an error."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class ControlPlane:
    """A control plane with its files in `home`. It starts at once, and serves after `ready`."""

    def __init__(self, home: Path) -> None:
        assert socket.if_nameindex()[0][1] == "lo" and os.getpid() == 1, "needs namespaces of its own"
        self.home, self.token, self.kubeconfig = home, secrets.token_hex(16), home / "kubeconfig"
        self.env = {"PATH": os.environ["PATH"], "HOME": str(home), "KUBECONFIG": str(self.kubeconfig)}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        key, certificate = home / "api.key", home / "api.pem"
        request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=api -addext subjectAltName=IP:127.0.0.1"
        subprocess.run(["openssl", *request.split(), "-keyout", key, "-out", certificate], check=True, capture_output=True)
        tls = ssl.create_default_context(cafile=certificate)
        # All threads share one connection, since handshakes would take the processor from the nodes.
        self.connection = http.client.HTTPSConnection("127.0.0.1", API_PORT, context=tls, timeout=TIME_LIMIT_SECONDS)
        self.turn = threading.Lock()
        (home / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        cluster = {"server": f"https://127.0.0.1:{API_PORT}", "certificate-authority": str(certificate)}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "check", "cluster": cluster}],
            "users": [{"name": "check", "user": {"token": self.token}}],
            "contexts": [{"name": "check", "context": {"cluster": "check", "user": "check"}}],
            "current-context": "check",
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(config))
        self.start("etcd", f"--data-dir={home}/etcd", "--unsafe-no-fsync", "--election-timeout=500")
        self.start(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            f"--secure-port={API_PORT}",
            f"--tls-cert-file={certificate}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={home}/tokens",
            f"--service-account-key-file={certificate}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=check",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--enable-priority-and-fairness=false",
            # Copies a machine's zone to its pods, as Kubernetes 1.35 does by default.
            "--feature-gates=PodTopologyLabelsAdmission=true",
            "--enable-admission-plugins=PodTopologyLabels",
        )

    def start(self, program: str, *options: str) -> None:
        """Starts a program of the control plane."""
        with (self.home / f"{program}.log").open("w") as log:
            self.processes[program] = subprocess.Popen([program, *options], env=self.env, stdout=log, stderr=log)

    def ready(self) -> None:
        """Waits for the API server, and starts the controllers."""

        def answers() -> bool:
            self.check()
            try:
                return self.request("GET", "/readyz") == b"ok"
            except (OSError, Refused):
                return False

        wait_until("the API server is ready", answers)
        options = f"--kubeconfig={self.kubeconfig}", f"--controllers={CONTROLLERS}", "--leader-elect=false", "--secure-port=0"
        self.start("kube-controller-manager", *options)

    def check(self) -> None:
        """Fails if a program has ended."""
        for program, process in self.processes.items():
            if process.poll() is not None:
                raise SystemExit(f"FAILED: {program} has ended\n{(self.home / f'{program}.log').read_text()[-2000:]}")

    def request(self, method: str, path: str, body: str | None = None) -> bytes:
        """Sends a request with YAML or JSON, and returns the body of its answer."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/yaml"
        with self.turn:
            try:
                self.connection.request(method, path, body, {"Authorization": f"Bearer {self.token}", "Content-Type": kind})
                answer = self.connection.getresponse()
                text = answer.read()
            except OSError:
                self.connection.close()
                raise
        if answer.status >= 300:
            raise Refused(answer.status, f"{method} {path}: {text.decode()}")
        return text

    def call(self, method: str, path: str, body: Json | None = None) -> Json:
        """Sends a request, and returns the object in its answer."""
        return dict(json.loads(self.request(method, path, json.dumps(body) if body else None)))

    def helm(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Runs helm against this control plane."""
        command = ["helm", f"--kubeconfig={self.kubeconfig}", *words]
        return subprocess.run(command, env=self.env, capture_output=True, text=True, timeout=2 * TIME_LIMIT_SECONDS)
