#!/usr/bin/env python3
"""Follows kubernetes.md on three machines with real kubelets, and scales and restarts the pods under load. Needs root.

usage: kubernetes_check.py PRKDB-BINARY
"""

import json
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.machines import PROJECT, Load, Page, Site, site
from lib.minio import KEY_ID, SECRET, variables
from lib.nodes import expect

CHART = "packaging/helm/prkdb"
UPGRADE = f"helm upgrade prkdb {CHART} --values my-values.yaml"
EXEC = "kubectl exec prkdb-1 -- prkdb"
# There is no registry, so the machines import what is pushed.
PRELUDE = """docker() { if [ "$1" = push ]; then command docker save -o /share/image.tar "$2"; else command docker "$@"; fi; }
export PRKDB_CLUSTER_KEY=/share/source/cluster.key PRKDB_TIMEOUT=120s PRKDB_CONNECT_TIMEOUT=10s
export PRKDB_SERVER=prkdb,prkdb-1.prkdb-nodes.default.svc.cluster.local
"""
DIAGNOSIS = """[ $(hostname) = db1 ] || exit
kubectl get pods -o wide; kubectl get events | tail; for it in $(kubectl get pods -o name); do kubectl logs --tail 8 $it; done"""
# The values of this check, beside those of the guide.
VALUES: dict[str, Any] = {
    # The DNS of the machines does not cache.
    "minReadySeconds": 5,
    "resources": {"requests": {"cpu": "50m", "memory": "256Mi"}},
    "config": {
        # Small files, few heartbeats, and elections that a busy machine does not set off.
        "segment_bytes": "4MiB",
        "heartbeat": "500ms",
        "election_timeout": "2s..3s",
        # Helm would print this as 2.097152e+06.
        "max_value": 2097152,
        "http_name": "db.example",
    },
    "envSecrets": ["variables"],
    "fileSecrets": ["variables"],
}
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
BACKUP_VOLUME = """---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: backups}, spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce],
  storageClassName: backups, hostPath: {path: /share/backups}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: backups}, spec: {accessModes: [ReadWriteOnce],
  storageClassName: backups, volumeName: backups, resources: {requests: {storage: 1Gi}}}}"""


class Release:
    """The release `prkdb`, and its admin on the first machine."""

    def __init__(self, place: Site) -> None:
        self.place, self.admin, self.page = place, place.machines[0], Page("kubernetes")
        self.admin.prelude += PRELUDE
        self.load, self.blocks = Load(self.admin), iter(self.page.blocks("yaml"))
        self.values = {key: json.dumps(value) for key, value in VALUES.items()}

    def follow(self, *starts: str) -> str:
        """Runs commands of the guide, and returns the output of the last one."""
        return self.page.run(self.admin, *starts, user="root")

    def set_values(self, lines: str = "") -> None:
        """Changes the file of values, by default as the guide's next example does."""
        self.values |= dict(line.split(": ", 1) for line in (lines or next(self.blocks)).splitlines())
        self.admin.write("my-values.yaml", "".join(f"{key}: {value}\n" for key, value in self.values.items()))

    def get(self, what: str) -> dict[str, Any]:
        """Returns an object of Kubernetes."""
        return dict(json.loads(self.admin.run(f"kubectl get {what} -o json")))

    def pods(self) -> dict[str, str]:
        """Returns the IDs of the nodes' pods. Fails if a node has exited."""
        pods = self.get("pods -l app.kubernetes.io/component=node")["items"]
        pods = [pod for pod in pods if "deletionTimestamp" not in pod["metadata"]]
        restarted = [pod["metadata"]["name"] for pod in pods if pod["status"]["containerStatuses"][0]["restartCount"]]
        expect(not restarted, f"these nodes have exited: {restarted}")
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in pods}

    def await_rows(self, line: str, columns: str, wanted: list[list[object]]) -> None:
        """Waits until a command lists these rows. A leader that was just elected may not know all of them."""
        self.admin.wait(f"prkdb {line} -o json | jq -ce '[.items[] | [{columns}]] | debug | . == {json.dumps(wanted)}'")


def start_kubernetes(place: Site) -> None:
    """Starts three machines, in a namespace that admits only restricted pods."""
    first, *others = place.boot(), place.boot(), place.boot()
    first.run("tests/servers/docker.sh; ln -s /share/prkdb /usr/local/bin; tests/servers/kubernetes.sh 1 1 2 3")
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda it: it.run(f"tests/servers/kubernetes.sh {it.number} 1 2 3"), others))
    first.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
    # The Prometheus Operator is not here, so its kinds take any content.
    anything = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    for kind in "PodMonitor", "PrometheusRule":
        group, plural = "monitoring.coreos.com", kind.lower() + "s"
        versions = [{"name": "v1", "served": True, "storage": True, "schema": anything}]
        spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": versions}
        head = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
        first.run(f"kubectl apply -f - <<< '{json.dumps(head | {'metadata': {'name': f'{plural}.{group}'}, 'spec': spec})}'")
    place.say("Kubernetes runs on three machines")


def lint(release: Release) -> str:
    """Checks the chart without a server."""
    release.set_values()
    release.admin.run(f"helm lint --strict {CHART} --values my-values.yaml --kube-version=1.31.0 --set-string apply=' '")
    for value, words in WRONG_VALUES.items():
        release.admin.fails(f"helm template {CHART} --set=clusterKeySecret=key --set={value}", words)
    version = release.admin.run("prkdb --version").split()[1]
    for file in "prkdb/Chart.yaml", "prkdb/values.yaml", "restore.yaml", "restore-archive.yaml":
        text = (PROJECT / "packaging/helm" / file).read_text()
        named = re.findall(r"(?:^version: |^appVersion: |image: prkdb:)(\S+)", text, re.M)
        expect(set(named) == {version}, f"packaging/helm/{file} names the versions {named}, and the binary is {version}")
    return f"the chart passes its lints, and refuses {len(WRONG_VALUES)} wrong values"


def install(release: Release) -> str:
    """Builds the image, and installs the chart."""
    admin, image = release.admin, release.values["image"]
    release.follow("docker build")
    # After a reboot, Docker could forbid forwarding between the machines.
    admin.run("systemctl disable --now docker.socket docker")
    for machine in release.place.machines:
        machine.run(f"ctr -n k8s.io images import /share/image.tar; ctr -n k8s.io images tag {image} {image}-next")
    admin.run(f"sed -i 's|image: prkdb:.*|image: {image}|' packaging/helm/restore*.yaml")
    admin.run("kubectl create secret generic variables --from-literal PRKDB_KAFKA_PARTITIONS=7")
    release.follow("prkdb auth init", "helm install", "kubectl rollout status", f"{EXEC} status", f"{EXEC} user create shop")
    admin.wait('prkdb member list -o json | jq -e \'[.items[].rack] | sort == ["zone1", "zone2", "zone3"]\'')
    secret = "printenv PRKDB_KAFKA_PARTITIONS; cat /etc/prkdb/secrets/variables/PRKDB_KAFKA_PARTITIONS"
    expect(admin.run(f"kubectl exec prkdb-2 -- sh -c '{secret}'") == "7\n7", "the pods do not have the Secret")
    admin.wait("kubectl get pdb prkdb -o json | jq -e '.status | .expectedPods == 3 and .disruptionsAllowed == 1'")
    return "installed: three nodes in three racks"


def apply_settings(release: Release) -> str:
    """Applies a file, and confirms a shorter retention. That code must not confirm the next plan."""
    admin, upgrade = release.admin, f"{UPGRADE} --set-file apply=shop.toml"
    admin.write("shop.toml", '[collections."shop.orders"]\npartitions = 2\nretention = ["30d"]')
    expect("shop.orders" in release.follow(upgrade, "kubectl logs job/prkdb-apply"), "the log of the Job has no plan")
    code = admin.run(r"sed -i s/30d/7d/ shop.toml; (prkdb apply shop.toml --dry-run 2>&1 || true) | grep -oP -m1 'confirm \K\w+'")
    admin.run(f"{upgrade} --set applyConfirm={code}")
    admin.fails(f"sed -i s/7d/1h/ shop.toml; {upgrade} --set applyConfirm={code}")
    expect("exit code 9" in json.dumps(release.get("job prkdb-apply")), "the second plan was not refused")
    expect('retention = ["7d"]' in admin.run("prkdb export"), "the retention is not the confirmed one")
    return "the file of settings is applied, and applyConfirm confirms only its plan"


def scrape(release: Release) -> str:
    """Reads the metrics as the PodMonitor says, and compares the alerts."""
    release.set_values()
    release.follow("token=", f"{EXEC} auth ca", "kubectl create secret generic monitor", UPGRADE)
    endpoint, pod = release.get("podmonitor prkdb")["spec"]["podMetricsEndpoints"][0], release.get("pod prkdb-1")
    port = next(it["containerPort"] for it in pod["spec"]["containers"][0]["ports"] if it["name"] == endpoint["port"])
    ca, token = endpoint["tlsConfig"]["ca"]["secret"]["key"], endpoint["authorization"]["credentials"]["key"]
    for name in endpoint["tlsConfig"]["serverName"], "prkdb", "prkdb.default.svc", "prkdb-nodes.default", "db.example":
        options = f"--cacert {ca} --oauth2-bearer $(< {token}) --resolve {name}:{port}:{pod['status']['podIP']}"
        release.admin.run(f"curl -sSf {options} https://{name}:{port}{endpoint['path']} | grep -c prkdb_term")
    groups = release.get("prometheusrule prkdb")["spec"]["groups"]
    rules = [rule.get("alert") or rule["record"] for group in groups for rule in group["rules"]]
    wanted = re.findall(r"- (?:alert|record): (\S+)", (PROJECT / "docker/alerts.yml").read_text())
    expect(rules == wanted, f"the chart has other rules than docker/alerts.yml: {rules}")
    return f"the PodMonitor's settings get metrics, and there are {len(rules)} rules"


def add_archive(release: Release) -> str:
    """Starts the load, and adds an archive in MinIO, which replaces every pod."""
    admin = release.admin
    keys = f"MINIO_ROOT_USER={KEY_ID} MINIO_ROOT_PASSWORD={SECRET} MINIO_UPDATE=off MINIO_BROWSER=off HOME=/var/minio"
    server = "/cache/kube/bin/minio server --quiet --address=10.0.0.1:9000 /var/minio/data"
    unit = f"[Service]\nEnvironment={keys}\nExecStart={server}\n[Install]\nWantedBy=multi-user.target"
    admin.write("/etc/systemd/system/minio.service", unit)
    admin.run("mkdir -p /var/minio/data/bucket; systemctl enable --now minio")
    admin.write("aws.env", "".join(f"{name}={value}\n" for name, value in variables("http://10.0.0.1:9000").items()))
    release.load.start()
    release.set_values()
    release.follow("kubectl create secret generic archive", UPGRADE, f"{EXEC} archive sync")
    rendered = admin.run(f"helm template {CHART} --values my-values.yaml --set archive.interval=1s,archive.window=2d")
    expect('archive_interval = "1s"' in rendered and 'archive_window = "2d"' in rendered, "the archive's settings are missing")
    return "the nodes archive to a bucket"


def grow(release: Release) -> str:
    """Goes from three nodes to five."""
    admin, first = release.admin, release.pods()
    release.set_values()
    release.follow(UPGRADE, f"{EXEC} rebalance")
    # On a busy machine a node may count as down, and then the plan is refused or leaves it out.
    admin.wait("""prkdb rebalance --replicas 3 --wait
        prkdb shard list -o json | jq -e '[.items[1:][].nodes[]] | unique == [1, 2, 3, 4, 5]'""")
    expect(first.items() <= release.pods().items(), "scaling has replaced a pod")
    return "five nodes, all with data shards"


def shrink(release: Release) -> str:
    """Goes back to three nodes."""
    admin, first = release.admin, release.pods()
    release.set_values()
    notes = release.follow(UPGRADE)
    expect("removed these nodes: 4, 5" in notes, f"the notes do not list the removed nodes: {notes}")
    admin.run("kubectl logs job/prkdb-removal | grep 5")
    release.follow("kubectl delete pvc")
    admin.wait("prkdb shard list -o json | jq -e 'all(.items[]; .nodes == [1, 2, 3] and .replicas == 3)'")
    expect(release.pods().items() <= first.items(), "scaling has replaced a pod")
    return "three nodes again, and none was restarted"


def upgrade(release: Release) -> str:
    """Replaces the image, and stops the load."""
    first = release.pods()
    release.set_values(f"image: {release.values['image']}-next")
    release.admin.run(f"{UPGRADE} --wait; kubectl rollout status statefulset/prkdb")
    expect(not set(release.pods().values()) & set(first.values()), "a pod was not replaced")
    summary = release.load.finish()
    release.follow(f"{EXEC} backup create", "prkdb backup verify")
    return f"every pod has the next image: {summary}"


def lose_volume(release: Release) -> str:
    """Deletes the claim of a pod, as the table of outages says."""
    admin, old = release.admin, release.get("pvc data-prkdb-2")["spec"]["volumeName"]
    admin.run(re.findall(r"`(kubectl delete pvc .*?)`", release.page.text)[0] + "; kubectl delete pod prkdb-2")
    # With this consistency, the new pod responds from its own replica.
    admin.wait("kubectl exec prkdb-2 -- sh -c 'prkdb health --ready && prkdb get load-0 --consistency stale'; prkdb status")
    expect(release.get("pvc data-prkdb-2")["spec"]["volumeName"] != old, "the pod still has its volume")
    return "a pod that lost its volume is rebuilt"


def kill_machines(release: Release) -> str:
    """Kills all machines, and starts them again."""
    for machine in release.place.machines:
        machine.control("kill")
    began = time.monotonic()
    for machine in release.place.machines:
        machine.control("up")
    # The API server still has the pods' states from before the outage.
    statuses = "[.items[].status.containerStatuses[0] | select(.restartCount > 0 and %s)] | length == 3"
    times = []
    for state in ".state.running", ".ready":
        release.admin.wait(f"kubectl get pods -l app.kubernetes.io/component=node -o json | jq -e '{statuses % state}'")
        times.append(time.monotonic() - began)
    release.admin.wait("prkdb status")
    release.load.verify()
    return f"after all machines were killed, the pods ran after {times[0]:.0f} s, and were ready after {times[1]:.0f} s"


def restore(release: Release) -> str:
    """Scales to 0 and back. Then loses all claims, and installs the chart on the backup and on the archive."""
    admin = release.admin
    gone = '[ -z "$(kubectl get pods -l app.kubernetes.io/component=node -o name)" ]'

    def uninstall() -> None:
        admin.run("helm uninstall prkdb; kubectl delete jobs --all")
        admin.wait(gone)
        admin.run("kubectl delete pvc data-prkdb-{1,2,3}")

    def verify() -> None:
        admin.run("kubectl rollout status statefulset/prkdb")
        release.await_rows("member list", ".node", [[1], [2], [3]])
        release.load.verify()

    admin.run(f"{UPGRADE} --set replicas=0")
    admin.wait(gone)
    admin.run(UPGRADE)
    verify()
    admin.run("prkdb archive sync")
    uninstall()

    manifest = "packaging/helm/restore-archive.yaml"
    admin.run(f"""sed s,BUCKET/PREFIX,bucket/prod, {manifest} | kubectl apply -f -
        kubectl wait --for=condition=complete job/prkdb-restore-archive --timeout 5m
        helm install prkdb {CHART} --values my-values.yaml""")
    verify()
    uninstall()

    admin.run(f"install -D -m 644 -t /share/backups prkdb.backup; kubectl apply -f - <<< '{BACKUP_VOLUME}'")
    release.follow("kubectl apply", "kubectl wait", "helm install")
    verify()
    return "scaled to 0 and back, and restored from the archive and from a backup, each with all data"


STEPS = lint, install, apply_settings, scrape, add_archive, grow, shrink, upgrade, lose_volume, kill_machines, restore


def main() -> None:
    """Runs all steps."""
    with site("kubernetes", DIAGNOSIS) as place:
        start_kubernetes(place)
        release = Release(place)
        for step in STEPS:
            place.say(step(release))
        release.page.finish()


if __name__ == "__main__":
    main()
