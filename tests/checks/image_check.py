#!/usr/bin/env python3
"""Builds the image with a real Docker, and follows the section about containers in install.md. Needs root.

usage: image_check.py PRKDB-BINARY
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.machines import Machine, Page, site
from lib.nodes import expect

PAGE = Page("install", "A container")
HAS_KEY = '[ "$(prkdb get greeting)" = hello ]'
OPEN = "-e PRKDB_ALLOW_INSECURE=true"


def await_health(machine: Machine, container: str) -> None:
    """Waits until Docker's own health check has passed."""
    machine.wait(f"[ $(docker inspect -f '{{{{.State.Health.Status}}}}' {container}) = healthy ]")


def remove(machine: Machine, container: str) -> None:
    """Stops a container, which must exit with code 0, and removes it."""
    machine.run(f"docker stop -t 120 {container}; [ $(docker wait {container}) = 0 ]; docker rm {container}")


def follow_guide(machine: Machine) -> None:
    """Runs the image without a key and with one, on the same volume."""
    PAGE.run(machine, "docker build")
    machine.fails("docker run --rm prkdb", "allow-insecure")
    for variable in machine.run("docker inspect -f '{{range .Config.Env}}{{println .}}{{end}}' prkdb | grep ^PRKDB").split():
        name, value = variable.split("=")
        expect(f"| `{name}` | `{value}`" in PAGE.text, f"install.md does not list {variable}")
    node = PAGE.run(machine, "docker run")
    machine.run(f"prkdb health --wait 2m; prkdb put greeting hello; [ $(docker exec {node} stat -c %u /data/node) = 10001 ]")
    restore = f"docker exec {node} prkdb backup restore /data/b --collection default --as copy"
    machine.run(f"docker exec {node} prkdb backup create /data/b")
    machine.fails(restore, "set TMPDIR")
    machine.run(restore.replace("exec", "exec -e TMPDIR=/data"))
    remove(machine, node)

    machine.run("prkdb auth init")
    node = PAGE.run(machine, "sudo chown", "docker run")
    await_health(machine, node)
    machine.fails("prkdb get greeting")
    machine.run(f"export PRKDB_CLUSTER_KEY=cluster.key; {HAS_KEY}")
    remove(machine, node)
    PAGE.finish()


def override_variables(machine: Machine) -> None:
    """Gives containers a server file and other ports."""
    machine.write("/srv/server.toml", 'data_dir = "/var/lib/prkdb"\nallow_insecure = true')
    check = "-v /srv/server.toml:/s:ro prkdb serve --config /s --check 2>&1"
    machine.fails(f"docker run --rm {check}", "PRKDB_DATA_DIR selects /data/node, which is empty")
    checked = machine.run(f"docker run --rm -v prkdb:/data {check}")
    expect("data_dir is ignored, because the variable PRKDB_DATA_DIR" in checked, checked)
    mounted = "-v /srv/server.toml:/etc/prkdb/server.toml:ro"
    checked = machine.run(f"docker run --rm {OPEN} {mounted} prkdb serve --check 2>&1")
    expect("/etc/prkdb/server.toml is ignored" in checked, checked)
    for options in "-e PRKDB_LISTEN=0.0.0.0:7000", "-e PRKDB_LISTEN=127.0.0.2:7000", "-e PRKDB_SERVER=127.0.0.1:7000":
        arguments = "--listen 0.0.0.0:7000" if "SERVER" in options else ""
        node = machine.run(f"docker run -d --health-interval 1s {OPEN} {options} prkdb serve {arguments}")
        await_health(machine, node)
        remove(machine, node)


def form_cluster(machine: Machine) -> None:
    """Starts three containers without an advertised address, and then with the address that the hint asks for."""

    def start(number: int, options: str) -> None:
        peers = "--peers 1=n1:9090,2=n2:9090,3=n3:9090"
        machine.run(f"docker run -d --name n{number} --network db {OPEN} {options} prkdb serve --node-id {number} {peers}")

    machine.run("docker network create --internal db")
    for number in 1, 2, 3:
        start(number, "")
    machine.wait("docker logs n2 2>&1 | grep PRKDB_ADVERTISE")
    machine.run("docker rm --force --volumes n1 n2 n3")
    for number in 1, 2, 3:
        start(number, f"--health-interval 1s -e PRKDB_ADVERTISE=n{number}:9090")
    for number in 1, 2, 3:
        await_health(machine, f"n{number}")
    machine.run('docker exec n2 prkdb put greeting hello; [ "$(docker exec n3 prkdb get greeting)" = hello ]')


def main() -> None:
    """Runs all steps."""
    with site("machines", "docker ps -a; for it in $(docker ps -aq); do docker logs --tail 8 $it 2>&1; done") as place:
        machine = place.boot()
        machine.run("tests/servers/docker.sh; ln -s /share/prkdb /usr/local/bin; usermod -aG docker operator")
        for step in follow_guide, override_variables, form_cluster:
            step(machine)
            place.say(str(step.__doc__))


if __name__ == "__main__":
    main()
