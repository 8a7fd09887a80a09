#!/usr/bin/env python3
"""Compiles and runs the Rust programs of the guide and examples/ as a newcomer would: in a new crate with
PrkDB, serde, tokio and anyhow, each in an empty directory, those of clients against a new node.

usage: programs_check.py PRKDB-BINARY [NAME...]     NAME: rust-service, typed, index_example, ...
"""

import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from lib.nodes import Node

PROJECT = Path(__file__).resolve().parents[2]
PAGES = [f"docs/guide/{name}.md" for name in ("rust-service", "embedded", "typed", "transactions", "groups")]
EXAMPLES = ["index_example", "transaction_example", "ttl_example"]
# Programs that follow a stream never end: they have done their work when they print this.
FOLLOWS = {"rust-service": "door opened", "groups": "flights 0: "}
SECONDS_MAX = 60

MANIFEST = """
[workspace]
[package]
name = "{name}"
version = "0.0.0"
edition = "2024"
[dependencies]
{prkdb}
serde = {{ version = "1", features = ["derive"] }}
tokio = {{ version = "1", features = ["macros", "rt-multi-thread", "time"] }}
anyhow = "1"
[profile.dev]
debug = false
"""
ENGINE = f'prkdb = {{ path = "{PROJECT}", default-features = false }}'
CLIENT = f'prkdb-client = {{ path = "{PROJECT}/crates/prkdb-client" }}'


def programs():
    """Returns the text of each program by its name."""
    found = {}
    for page in PAGES:
        name = Path(page).stem.lower()
        blocks = re.findall(r"^```rust[^\n]*\n(.*?)^```", (PROJECT / page).read_text(), re.M | re.S)
        for number, block in enumerate(blocks, 1):
            # The node of this check listens on a free port.
            text = block.replace('"127.0.0.1:9090".into()', 'std::env::var("PRKDB_SERVER")?')
            found[name if number == 1 else f"{name}_{number}"] = text
    for name in EXAMPLES:
        found[name] = (PROJECT / "examples" / f"{name}.rs").read_text()
    return found


def build(directory, name, dependency, texts):
    """Compiles programs in a crate of their own. Returns where they are."""
    crate = directory / name
    (crate / "src/bin").mkdir(parents=True)
    (crate / "Cargo.toml").write_text(MANIFEST.format(name=name, prkdb=dependency))
    # The versions that the project is tested with.
    (crate / "Cargo.lock").write_text((PROJECT / "Cargo.lock").read_text())
    for program, text in texts.items():
        (crate / f"src/bin/{program}.rs").write_text(text)
    target = Path(os.environ.get("CARGO_TARGET_DIR", PROJECT / "target")).resolve() / "programs"
    subprocess.run(
        ["cargo", "build", "--quiet", "--bins"], cwd=crate, check=True,
        env={**os.environ, "CARGO_TARGET_DIR": str(target)},
    )
    return target / "debug"


def run(program, expected, environment):
    """Runs a program in an empty directory. Returns what is wrong, or nothing."""
    with tempfile.TemporaryDirectory() as directory:
        out = Path(directory) / "out"
        with out.open("w") as file:
            process = subprocess.Popen(
                [program], cwd=directory, stdout=file, stderr=subprocess.STDOUT, env={**os.environ, **environment}
            )
            end = time.monotonic() + SECONDS_MAX
            while process.poll() is None and time.monotonic() < end:
                if expected and expected in out.read_text():
                    break
                time.sleep(0.02)
            code = process.poll()
            if code is None:
                process.kill()
                process.wait()
        said = out.read_text()
        if expected:
            return "" if expected in said else f"did not print '{expected}': {said}"
        return "" if code == 0 else f"ended with {code or 'no end in time'}: {said}"


def main():
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    binary, wanted = Path(sys.argv[1]).resolve(), sys.argv[2:]
    found = programs()
    if unknown := [name for name in wanted if name not in found]:
        sys.exit(f"no program {', '.join(unknown)}; there are: {', '.join(found)}")
    chosen = {name: text for name, text in found.items() if not wanted or name in wanted}
    clients = {name: text for name, text in chosen.items() if "prkdb_client" in text}
    engines = {name: text for name, text in chosen.items() if name not in clients}
    failed = []
    with tempfile.TemporaryDirectory() as directory:
        directory = Path(directory)
        for crate, dependency, texts in [("engine", ENGINE, engines), ("client", CLIENT, clients)]:
            if not texts:
                continue
            built = build(directory, crate, dependency, texts)
            node, environment = None, {}
            try:
                if crate == "client":
                    node = Node(binary, directory).start().ready()
                    environment = {"PRKDB_SERVER": node.server}
                    subprocess.run(
                        [binary, "produce", "flights", "--create=1"], input=b"N1\n", check=True,
                        env={**os.environ, **environment}, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
                    )
                for name in texts:
                    problem = run(built / name, FOLLOWS.get(name) if node else None, environment)
                    print(f"{name:24} {problem or 'ok'}")
                    failed += [name] if problem else []
            finally:
                if node:
                    node.kill()
    if failed:
        sys.exit(f"FAILED: {', '.join(failed)}")


main()
