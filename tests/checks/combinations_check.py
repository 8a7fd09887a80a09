#!/usr/bin/env python3
"""Checks `clean`, the periodic sweep and `batch-put --sync` together with reverts, readers, splits, mirrors and the archive.

usage: combinations_check.py PRKDB-BINARY [NAME...]

Each name selects one situation, or a group of situations that share their nodes. Each group is a file in `combinations`.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from combinations import archives, mirrors, parents, readers, replicas, reverts, splits, sweeps
from combinations.groups import run

if __name__ == "__main__":
    run([it.GROUP for it in (splits, replicas, mirrors, reverts, readers, sweeps, parents, archives)], sys.argv[1], sys.argv[2:])
