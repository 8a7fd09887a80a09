#!/usr/bin/env python3
"""Checks the features of the previous release and of this one during an upgrade, with clients of both, and on the way back.

usage: upgrades_check.py OLD-BINARY NEW-BINARY [NAME...]

Each name selects one situation, or a group of situations. Each group is a file in `upgrades`.
"""

import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from upgrades import access, clients, copies, indexes, members, options, partitions, rolling, single
from upgrades.fleet import Binaries
from upgrades.routes import run

if __name__ == "__main__":
    routes = [*rolling.ROUTES, *single.ROUTES, *access.ROUTES, *clients.ROUTES, *copies.ROUTES, *members.ROUTES]
    routes += [*indexes.ROUTES, *options.ROUTES, *partitions.ROUTES]
    run(routes, Binaries(*map(os.path.realpath, sys.argv[1:3])), sys.argv[3:])
