"""The loads of the embedded stores, which the program in benches/peers runs."""

import json
import tempfile
from pathlib import Path

from .loads import Setup
from .programs import run
from .results import Figures

KEYS = 1_000_000
SECONDS = 4
# The sides, with their names in that program.
STORES = {"engine": "prkdb", "fjall": "fjall", "lmdb": "lmdb", "redb": "redb", "sqlite": "sqlite"}
IN_FLIGHT = "in-flight"
PUT_STORES = {IN_FLIGHT: "prkdb-under-way"} | STORES


def measure(work: str, store: str, setup: Setup) -> Figures:
    """Runs one round of a store. The program accepts only whole seconds."""
    sizes = ["--keys", int(KEYS * setup.scale), "--seconds", max(1, round(SECONDS * setup.scale))]
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "results.json")
        run(setup.stores, folder, "--only", store, "--work", work, "--rounds", 1, *sizes, "--no-strace", "--results", file)
        report = json.loads(file.read_text())
    figures: Figures = report["runs"][0]["figures"]
    for record in report["records"]:
        if record["what"] == "Lookups(1)":
            figures["lookups_s"] = record["value"]
    return figures
