"""Fetches and builds the peers, the load clients and PrkDB, and runs programs."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[3]
CLIENTS = PROJECT / "benches/figures/clients"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "prkdb-figures"
BIN, JARS, CONDA = CACHE / "bin", CACHE / "jars", CACHE / "conda"
CONDA_PACKAGES = ["valkey-server=9.1", "librdkafka=2.14"]
NEEDED = ["cc", "curl", "go", "java", "kcat", "micromamba", "mvn", "sqlite3", "zstd"]
LOAD_SECONDS_MAX = 600
BUILD_SECONDS_MAX = 3600


class Failure(Exception):
    """A program failed, or a server did not start."""


def say(text: str) -> None:
    """Reports progress."""
    print(text, file=sys.stderr, flush=True)


def run(*command: object, env: dict[str, str] | None = None, seconds: float = LOAD_SECONDS_MAX) -> str:
    """Runs a program that must succeed in time, and returns its output."""
    words = list(map(str, command))
    try:
        done = subprocess.run(words, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=seconds)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failure(f"{words[0]}: {error}") from error
    if done.returncode:
        raise Failure(f"{shlex.join(words)}: exit code {done.returncode}\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
    return done.stdout


def fetch_once(folder: Path, stamp: str, *command: object) -> None:
    """Fills a folder by a command, unless the command has succeeded for the same stamp before."""
    fetched = folder / "fetched"
    if not fetched.exists() or fetched.read_text() != stamp:
        say(f"fetching {folder}")
        shutil.rmtree(folder, ignore_errors=True)
        run(*command, seconds=BUILD_SECONDS_MAX)
        fetched.write_text(stamp)


def fetch_conda() -> None:
    """Puts Valkey and librdkafka into the cache."""
    create = ["micromamba", "create", "--quiet", "--yes", "--prefix", CONDA, "--channel", "conda-forge"]
    fetch_once(CONDA, " ".join(CONDA_PACKAGES), *create, *CONDA_PACKAGES)


def prepare(needs_etcd: bool) -> None:
    """Puts the peers and the clients into the cache. Go compiles only what has changed."""
    if missing := [name for name in NEEDED if not shutil.which(name)]:
        raise Failure(f"cannot build and run the peers: install {', '.join(missing)}")
    BIN.mkdir(parents=True, exist_ok=True)
    fetch_conda()
    pom = CLIENTS / "pom.xml"
    copy = ["mvn", "-q", "-B", "-f", pom, "enforcer:enforce", "dependency:copy-dependencies", "-DincludeScope=runtime"]
    fetch_once(JARS, pom.read_text(), *copy, f"-DoutputDirectory={JARS}")
    say(f"building the load clients{' and etcd' * needs_etcd}")
    go = ["go", "build", "-C", CLIENTS, "-buildvcs=false", "-o"]
    run(*go, BIN, "./commit", "./connections", "./kafka", *["./etcd"] * needs_etcd, seconds=BUILD_SECONDS_MAX)
    if needs_etcd:
        run(*go, BIN / "etcd-server", "go.etcd.io/etcd/server/v3", seconds=BUILD_SECONDS_MAX)
    with tempfile.TemporaryDirectory(dir=CACHE) as folder:
        # A rename replaces the program even while another run uses it.
        built, library = Path(folder, "rk"), [f"-I{CONDA}/include", f"-L{CONDA}/lib", f"-Wl,-rpath,{CONDA}/lib", "-lrdkafka"]
        run("cc", "-std=c23", "-O2", "-pthread", "-o", built, CLIENTS / "rk.c", *library)
        built.replace(BIN / "rk")


def build_prkdb(profile: str) -> Path:
    """Builds the binary of a profile, and returns its path."""
    manifest = ["--manifest-path", str(PROJECT / "Cargo.toml")]
    target = json.loads(run("cargo", "metadata", "--format-version=1", "--no-deps", *manifest))["target_directory"]
    if subprocess.run(["cargo", "build", "--locked", "--profile", profile, "-p", "prkdb", *manifest], cwd=PROJECT).returncode:
        raise Failure("cannot build PrkDB: cargo's error is above")
    return Path(target, profile, "prkdb")


def build_stores() -> Path:
    """Builds the program that compares the embedded stores, and returns its path."""
    say("building benches/peers")
    target = PROJECT / "target/peers"
    options = ["--manifest-path", PROJECT / "benches/peers/Cargo.toml", "--target-dir", target]
    run("cargo", "build", "--release", "--locked", *options, seconds=BUILD_SECONDS_MAX)
    return target / "release/peers"


def versions() -> dict[str, str]:
    """Returns the versions of the peers and of the Kafka clients."""
    printed = {
        "Apache Kafka": next(JARS.glob("kafka-clients-*.jar")).name,
        "Java": run("java", "--version"),
        "Valkey": run(CONDA / "bin/valkey-server", "--version"),
        "etcd": run("go", "list", "-C", CLIENTS, "-m", "-f", "{{.Version}}", "go.etcd.io/etcd/server/v3"),
        "franz-go": run("go", "list", "-C", CLIENTS, "-m", "github.com/twmb/franz-go"),
        "librdkafka": run(BIN / "rk", "version"),
        "kcat": run("kcat", "-V").partition("Version")[2],
        "sqlite3": run("sqlite3", "--version"),
    }
    return {name: re.findall(r"\d+(?:\.\d+)*", text)[0] for name, text in printed.items()}
