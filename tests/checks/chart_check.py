"""Installs the Helm chart into a real control plane, and does what its guide describes. chart-check.sh runs it.

usage: chart_check.py PRKDB-BINARY DIRECTORY
"""

import base64
import http.client
import json
import math
import os
import re
import shlex
import socket
import ssl
import subprocess
import sys
import threading
import time
import tomllib
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.control_plane import ControlPlane, Json
from lib.kubelet import NETWORK, Kubelet, Pod, shell
from lib.minio import BUCKET, Minio, variables
from lib.nodes import TIME_LIMIT_SECONDS, Node, expect, wait_until

PROJECT = Path(__file__).resolve().parents[2]
CHART = str(PROJECT / "packaging/helm/prkdb")
SERVICE = "prkdb.db.svc.cluster.local"
# The addresses that the guide gives to clients.
SERVERS = f"{SERVICE},prkdb-1.prkdb-nodes.db.svc.cluster.local"
CORE = "/api/v1/namespaces/db"
JOBS = "/apis/batch/v1/namespaces/db/jobs"
MONITORING = "/apis/monitoring.coreos.com/v1/namespaces/db"
EXIT_REMOVED = 7
# The default of minReadySeconds. The check sets 0, and pauses only while a put needs it.
POD_PAUSE_SECONDS = 30
VALUES = {
    "clusterKeySecret": "key",
    "minReadySeconds": 0,
    "config": {
        # Small files, few heartbeats, and elections that a busy machine does not set off.
        "segment_bytes": "4MiB",
        "heartbeat": "500ms",
        "election_timeout": "2s..3s",
        # Helm would print this as 2.097152e+06.
        "max_value": 2097152,
        "http_name": "db.example",
    },
    "apply": '[collections."shop.orders"]\npartitions = 6\nno_index = true\n\n[users.prometheus]\nroles = ["monitor"]\n',
    "envSecrets": ["variables"],
    "fileSecrets": ["variables"],
    "monitoring": {"enabled": True, "secret": "monitor"},
}
ARCHIVE = {"url": f"s3://{BUCKET}/chart", "interval": "1s", "window": "2d", "secret": "archive"}
# Values that must not install, with words of the error.
WRONG_VALUES = {
    "clusterKeySecret=": "prkdb auth init",
    "replica=5": "replica",
    "replicas=-1": "replicas",
    "config.node_id=2": "config.node_id",
    "monitoring.enabled=true": "monitoring.secret",
    "archive.url=file:///data/archive": "archive/url",
    "archive.window=7": "archive/window",
    "config.archive_window=7d": "archive.window",
}


class Release:
    """The release `prkdb` in the namespace `db`, and its admin."""

    def __init__(self, binary: Path, home: Path) -> None:
        self.binary, self.home, self.began = binary, home, time.monotonic()
        self.env = {"HOME": str(home), "PRKDB_CLUSTER_KEY": str(home / "cluster.key")}
        self.env |= {"PRKDB_SERVER": SERVERS, "PRKDB_TIMEOUT": f"{TIME_LIMIT_SECONDS}s", "PRKDB_CONNECT_TIMEOUT": "10s"}
        (home / "values.json").write_text(json.dumps(VALUES))
        self.api = ControlPlane(home)
        self.kubelet: Kubelet

    def say(self, text: str) -> None:
        """Prints what has been shown."""
        print(f"{time.monotonic() - self.began:3.0f} s  {text}")

    def command(self, line: str) -> list[str]:
        """Returns the words of a prkdb command."""
        return [str(self.binary), *shlex.split(line)]

    def prkdb(self, line: str) -> str:
        """Runs a command that must succeed, and returns its output."""
        done = subprocess.run(self.command(line), cwd=self.home, env=self.env, capture_output=True, text=True)
        expect(done.returncode == 0, f"prkdb {line}: exit code {done.returncode}\n{done.stderr}")
        return done.stdout

    def helm(self, *words: str) -> str:
        """Runs a helm command that must succeed, and returns its output."""
        done = self.api.helm("--namespace=db", *words)
        expect(done.returncode == 0, f"helm {shlex.join(words)}\n{done.stdout}{done.stderr}")
        return done.stdout

    def change(self, *words: str) -> None:
        """Installs or upgrades the release, and waits until its pods are as wanted."""
        self.helm(words[0], "prkdb", CHART, f"--timeout={TIME_LIMIT_SECONDS}s", *words[1:])
        wait_until("all pods are ready and current", self.is_settled)

    def is_settled(self) -> bool:
        """Returns whether the StatefulSet has the pods that it wants. Fails if a program of the check has."""
        self.api.check()
        expect(not self.kubelet.errors, "".join(self.kubelet.errors))
        found = self.api.call("GET", "/apis/apps/v1/namespaces/db/statefulsets/prkdb")
        counts = {found["status"].get(name, 0) for name in ("replicas", "readyReplicas", "updatedReplicas")}
        is_seen = found["status"].get("observedGeneration") == found["metadata"]["generation"]
        is_named = not found["spec"]["replicas"] or f" {SERVICE}" in self.kubelet.hosts.read_text()
        return is_seen and is_named and counts == {found["spec"]["replicas"]}

    def secret(self, name: str, entries: dict[str, str]) -> None:
        """Creates a Secret."""
        data = {key: base64.b64encode(text.encode()).decode() for key, text in entries.items()}
        self.api.call("POST", f"{CORE}/secrets", {"metadata": {"name": name}, "data": data})

    def restore(self, manifest: str) -> None:
        """Creates the claim and the Job of a manifest, and waits until the Job has succeeded."""
        claim, job = manifest.split("---\n")
        self.api.request("POST", f"{CORE}/persistentvolumeclaims", claim)
        name = json.loads(self.api.request("POST", JOBS, job))["metadata"]["name"]

        def has_succeeded() -> bool:
            status = self.api.call("GET", f"{JOBS}/{name}")["status"]
            expect(not status.get("failed") and not self.kubelet.errors, f"{name} has failed\n{''.join(self.kubelet.errors)}")
            return bool(status.get("succeeded"))

        wait_until(f"{name} has succeeded", has_succeeded)

    def nodes(self) -> list[Pod]:
        """Returns the pods of all nodes that have ever run."""
        return [pod for pod in list(self.kubelet.pods.values()) if pod.spec["restartPolicy"] == "Always"]

    def addresses(self) -> dict[str, str]:
        """Returns the addresses of the nodes' pods that run."""
        return {pod.name: pod.ip for pod in self.nodes() if pod.code is None}

    def rows(self, line: str) -> list[Json]:
        """Returns the rows that a command lists."""
        return list(json.loads(self.prkdb(f"{line} -o json"))["items"])

    def await_rows(self, line: str, columns: list[str], wanted: list[list[object]]) -> None:
        """Waits until a command lists these rows. A leader that was just elected may not know all of them."""
        wait_until(
            f"{line} has {columns} {wanted}", lambda: [[row[name] for name in columns] for row in self.rows(line)] == wanted
        )


class Load:
    """One producer that stays connected, and one put after another, each by a new client."""

    def __init__(self, release: Release) -> None:
        self.release, self.is_over = release, threading.Event()
        self.puts, self.records = 0, 0
        self.failures: list[str] = []
        self.put_began = math.inf
        release.kubelet.before_stop = self.await_old_put
        line = "produce shop.orders --format lines -q"
        self.producer = subprocess.Popen(release.command(line), env=release.env, stdin=subprocess.PIPE, text=True)
        self.threads = [threading.Thread(target=work, daemon=True) for work in (self.put, self.produce)]
        for thread in self.threads:
            thread.start()

    def put(self) -> None:
        """Puts keys. No command is repeated."""
        while not self.is_over.wait(0.3):
            command = self.release.command(f"put key-{self.puts} value")
            self.put_began = time.monotonic()
            done = subprocess.run(command, env=self.release.env, capture_output=True, text=True)
            self.put_began = math.inf
            self.puts += 1
            if done.returncode:
                self.failures.append(f"put: exit code {done.returncode}: {done.stderr}")

    def await_old_put(self) -> None:
        """Stands in for minReadySeconds: delays the stop of a pod while a put runs that is older than the newest pod.

        Such a put may wait for an address that has vanished. A client that starts tries each of its addresses once, so it
        fails if the other one vanishes meanwhile. Younger puts do not delay the stop, and meet it.
        """
        newest, end = self.release.kubelet.last_start, time.monotonic() + POD_PAUSE_SECONDS
        if self.put_began <= newest:
            self.release.say("the stop of a pod waits for an old put")
        wait_until("an old put has ended", lambda: self.put_began > newest or time.monotonic() > end)

    def produce(self) -> None:
        """Feeds the producer with numbers."""
        while not self.is_over.wait(0.2) and self.producer.poll() is None:
            print(self.records, file=self.producer.stdin, flush=True)
            self.records += 1

    def finish(self) -> None:
        """Stops the load, and fails if a write has."""
        self.is_over.set()
        for thread in self.threads:
            thread.join()
        self.producer.communicate(timeout=TIME_LIMIT_SECONDS)
        expect(self.producer.returncode == 0, f"the producer has ended with exit code {self.producer.returncode}")
        expect(not self.failures, f"{len(self.failures)} of {self.puts} puts have failed: {self.failures}")
        expect(self.puts and self.records, "there was no load")

    def verify(self) -> None:
        """Fails unless the cluster has every write once."""
        keys = self.release.prkdb("scan --columns key").split()
        expect(sorted(keys) == sorted(f"key-{number}" for number in range(self.puts)), f"{len(keys)} of {self.puts} keys")
        numbers = sorted(map(int, self.release.prkdb(r"consume shop.orders --exit-at-end -f '%v\n'").split()))
        expect(numbers == list(range(self.records)), f"{len(numbers)} of {self.records} records")


def lint(release: Release) -> None:
    """Checks the chart without a server."""
    release.helm("lint", "--strict", CHART, f"--values={release.home}/values.json", "--kube-version=1.31.0")
    for value, words in WRONG_VALUES.items():
        done = release.api.helm("template", CHART, "--set=clusterKeySecret=key", f"--set={value}")
        expect(done.returncode and words in done.stderr, f"--set {value} is not refused with '{words}': {done.stderr}")
    version = release.prkdb("--version").split()[1]
    for file in "prkdb/Chart.yaml", "prkdb/values.yaml", "restore.yaml", "restore-archive.yaml":
        named = re.findall(
            r"(?:^version: |^appVersion: |image: prkdb:)(\S+)", Path(CHART).parent.joinpath(file).read_text(), re.M
        )
        expect(set(named) == {version}, f"packaging/helm/{file} names the versions {named}, and the binary is {version}")
    release.say(f"the chart passes its lints, and refuses {len(WRONG_VALUES)} wrong values")


def install(release: Release) -> None:
    """Installs the chart into a namespace that admits only restricted pods."""
    api = release.api
    api.ready()
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "db", "labels": labels}})
    # The Prometheus Operator is not here, so its kinds take any content.
    anything = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    for kind in "PodMonitor", "PrometheusRule":
        group, plural = "monitoring.coreos.com", kind.lower() + "s"
        versions = [{"name": "v1", "served": True, "storage": True, "schema": anything}]
        spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": versions}
        definition = {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}
        api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    release.kubelet = Kubelet(api, "db", release.binary, release.home)
    release.kubelet.start()
    release.prkdb("auth init")
    release.secret("key", {"cluster.key": (release.home / "cluster.key").read_text()})
    release.secret("variables", {"PRKDB_KAFKA_PARTITIONS": "7"})
    wait_until("the controllers run", lambda: api.call("GET", f"{CORE}/serviceaccounts")["items"])
    release.change("install", f"--values={release.home}/values.json")

    release.await_rows("member list", ["node", "rack"], [[1, "a"], [2, "b"], [3, "c"]])
    expect("shop.orders" in release.prkdb("export"), "the file of settings was not applied")
    for pod in release.nodes():
        container = pod.spec["containers"][0]
        expect(pod.answers(container, container["livenessProbe"]), f"{pod.name} is not live")
        expect(pod.variables(container)["PRKDB_KAFKA_PARTITIONS"] == "7", f"{pod.name} lacks the variables of the Secret")
    budget = "/apis/policy/v1/namespaces/db/poddisruptionbudgets/prkdb"
    wanted = {"expectedPods": 3, "disruptionsAllowed": 1}
    wait_until("one of three pods may be evicted", lambda: wanted.items() <= api.call("GET", budget)["status"].items())
    release.say("installed: three nodes in three racks, with the file of settings")


def scrape(release: Release) -> None:
    """Reads the metrics as the PodMonitor says, and compares the alerts."""
    secret = {"token": release.prkdb("token create --user prometheus").strip(), "ca.pem": release.prkdb("auth ca")}
    endpoint = release.api.call("GET", f"{MONITORING}/podmonitors/prkdb")["spec"]["podMetricsEndpoints"][0]
    tls = ssl.create_default_context(cadata=secret[endpoint["tlsConfig"]["ca"]["secret"]["key"]])
    headers = {"Authorization": "Bearer " + secret[endpoint["authorization"]["credentials"]["key"]]}
    pod = release.nodes()[0]
    port = next(one["containerPort"] for one in pod.spec["containers"][0]["ports"] if one["name"] == endpoint["port"])
    for name in endpoint["tlsConfig"]["serverName"], "prkdb", "prkdb.db.svc", "prkdb-nodes.db", "db.example":
        connection = http.client.HTTPConnection(name, port)
        connection.sock = tls.wrap_socket(socket.create_connection((pod.ip, port), TIME_LIMIT_SECONDS), server_hostname=name)
        connection.request("GET", endpoint["path"], headers=headers)
        expect(b"prkdb_term" in connection.getresponse().read(), f"no metrics under the name {name}")
        connection.close()
    groups = release.api.call("GET", f"{MONITORING}/prometheusrules/prkdb")["spec"]["groups"]
    rules = [rule.get("alert") or rule["record"] for group in groups for rule in group["rules"]]
    wanted = re.findall(r"- (?:alert|record): (\S+)", (PROJECT / "docker/alerts.yml").read_text())
    expect(rules == wanted, f"the chart has other rules than docker/alerts.yml: {rules}")
    release.say(f"the PodMonitor's settings get metrics, and there are {len(rules)} rules")


def confirm_one_plan(release: Release) -> None:
    """Confirms a shorter retention. The values that Helm keeps must not confirm the next one."""
    file = release.home / "settings.toml"
    values = "--reuse-values", f"--set-file=apply={file}"
    file.write_text('[collections."shop.orders"]\nretention = ["7d"]\n')
    planned = subprocess.run(release.command(f"apply {file} --dry-run"), env=release.env, capture_output=True, text=True)
    codes = re.findall(r"--confirm (\w+)", planned.stderr)
    expect(codes, f"the dry run does not print a code: {planned.stderr}")
    release.change("upgrade", *values, f"--set=applyConfirm={codes[0]}")

    file.write_text(file.read_text().replace("7d", "1h"))
    done = release.api.helm("--namespace=db", "upgrade", "prkdb", CHART, f"--timeout={TIME_LIMIT_SECONDS}s", *values)
    job = json.dumps(release.api.call("GET", f"{JOBS}/prkdb-apply"))
    expect(done.returncode and codes[0] in job and "exit code 9" in job, f"the second plan was not refused: {job}")
    expect('retention = ["7d"]' in release.prkdb("export"), "the retention is not the confirmed one")
    release.say("applyConfirm confirms its plan, and not the next upgrade that reuses the values")


def scale_and_restart(release: Release) -> Load:
    """Goes from three nodes to five and back, and replaces every pod, under load."""
    load, first = Load(release), release.addresses()
    release.change("upgrade", "--reuse-values", "--set=replicas=5", "--set=apply=")

    def is_spread() -> bool:
        # On a busy machine a node may count as down, and then the plan is refused or leaves it out.
        command = release.command(f"rebalance --replicas 3 --shards 2 --wait {TIME_LIMIT_SECONDS}s")
        done = subprocess.run(command, env=release.env, capture_output=True, text=True)
        if done.returncode:
            print(done.stderr)
            return False
        return {node for shard in release.rows("shard list")[1:] for node in shard["nodes"]} == {1, 2, 3, 4, 5}

    wait_until("all five nodes have data shards", is_spread)
    release.say("five nodes, all with data shards")

    release.change("upgrade", "--reuse-values", "--set=replicas=3")
    release.await_rows("shard list", ["shard", "nodes", "replicas"], [[shard, [1, 2, 3], 3] for shard in range(3)])
    expect(release.addresses() == first, "scaling has replaced a pod")
    release.say("three nodes again, and none was restarted")

    release.change("upgrade", "--reuse-values", "--set=config.scrub_rate=8MiB")
    last = release.addresses()
    expect(last.keys() == first.keys() and not set(last.values()) & set(first.values()), f"from {first} to {last}")
    load.finish()
    load.verify()
    release.say(f"every pod has a new address: 0 of {load.puts} puts and {load.records} records failed, and all are there")
    return load


def stop_and_restore(release: Release, load: Load) -> None:
    """Scales to 0 and back. Then loses all claims, and installs the chart on a backup, with an archive."""
    api = release.api
    backup = release.nodes()[-1].execute("backup", "create", "-", "--compress=zstd", f"--timeout={TIME_LIMIT_SECONDS}s")
    for replicas in 0, 3:
        release.change("upgrade", "--reuse-values", f"--set=replicas={replicas}")
    load.verify()
    release.say("scaled to 0 and back, with all data")

    release.change("upgrade", "--reuse-values", "--set=replicas=0")
    release.helm("uninstall", "prkdb")
    claims = [claim["metadata"]["name"] for claim in api.call("GET", f"{CORE}/persistentvolumeclaims")["items"]]
    expect(claims == [f"data-prkdb-{number}" for number in range(1, 6)], f"the claims that are left: {claims}")
    for name in claims:
        api.call("PATCH", f"{CORE}/persistentvolumeclaims/{name}", {"metadata": {"finalizers": None}})
        api.call("DELETE", f"{CORE}/persistentvolumeclaims/{name}")
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    api.call("POST", f"{CORE}/persistentvolumeclaims", {"metadata": {"name": "backups"}, "spec": spec})
    (release.kubelet.claim("backups") / "prkdb.backup").write_bytes(backup)
    release.restore(Path(CHART).with_name("restore.yaml").read_text())
    archive = f"--set-json=archive={json.dumps(ARCHIVE)}"
    release.change("install", f"--values={release.home}/values.json", "--set=apply=", archive)
    release.await_rows("member list", ["node"], [[1], [2], [3]])
    load.verify()
    release.say("restored from a backup, with all data")


def restore_archive(release: Release, load: Load) -> None:
    """Restores the archive of the release into another claim, and reads that with a node outside of Kubernetes."""
    settings = tomllib.loads(release.kubelet.entries("configmaps", "prkdb-config")["server.toml"])
    expect((settings["archive_interval"], settings["archive_window"]) == (ARCHIVE["interval"], ARCHIVE["window"]), settings)
    release.prkdb("archive sync")
    manifest = Path(CHART).with_name("restore-archive.yaml").read_text()
    release.restore(manifest.replace("s3://BUCKET/PREFIX", ARCHIVE["url"]).replace("data-prkdb-1", "copy"))
    key = f"--cluster-key={release.home}/cluster.key"
    with Node(release.binary, release.kubelet.claim("copy"), key, name="node", env={}) as node:
        release.env["PRKDB_SERVER"] = node.server
        load.verify()
    release.say("restored from the archive, with all data")


def judge_nodes(release: Release) -> None:
    """Fails if a node has not stopped cleanly, or has ended by itself without being removed."""
    for pod in release.nodes():
        is_removed = pod.name in ("prkdb-4", "prkdb-5")
        expect(pod.code in (None, 0, EXIT_REMOVED if is_removed else 0), f"{pod.name} has ended with exit code {pod.code}")
        expect(is_removed or not pod.has_ended_alone, f"{pod.name} has ended by itself")


def main(binary: str, home: str) -> None:
    """Runs all steps, and prints the ends of the logs if one fails."""
    os.umask(0o022)
    shell("ip link set lo up")
    release = Release(Path(binary), Path(home))
    try:
        lint(release)
        install(release)
        scrape(release)
        confirm_one_plan(release)
        load = scale_and_restart(release)
        # The bridge of the pods exists only in this network namespace, so the port is free.
        with Minio(release.home, f"{NETWORK}.1:9000") as minio:
            release.secret(ARCHIVE["secret"], variables(minio.endpoint))
            stop_and_restore(release, load)
            restore_archive(release, load)
        judge_nodes(release)
    except BaseException:
        for log in [Path(home, "kube-controller-manager.log"), *sorted(Path(home).glob("prkdb-*.log"))]:
            if log.exists():
                print(f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-12:], sep="\n")
        raise


if __name__ == "__main__":
    main(*sys.argv[1:])
