#!/usr/bin/env python3
"""Checks `clean`, the periodic sweep and `batch-put --sync` together with reverts, readers, splits, mirrors and the archive.

It also checks reads by key from damaged files, resets of offsets, the old voters after a takeover, HTTP scans and appends,
replaced tombstones, watches across aborted transactions, long-running writers after partitions are added,
writes to keys whose partition a producer has chosen, and loads whose batches are refused.

usage: combinations_check.py PRKDB-BINARY [NAME...]

Each name selects one situation, or a group of situations that share their nodes. Each group is a file in `combinations`.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from combinations import (
    aborted_watches,
    added_partitions,
    archives,
    chosen_partitions,
    copied_offsets,
    damage,
    deletions,
    disturbed_writers,
    http_api,
    late_polls,
    lock_collections,
    mirrored_groups,
    mirrors,
    paced_loads,
    parents,
    readers,
    refused_batches,
    replaced_tombstones,
    replicas,
    resets,
    reverts,
    running_writers,
    splits,
    sums,
    sweeps,
    takeovers,
)
from combinations.groups import run

if __name__ == "__main__":
    files = splits, replicas, mirrors, deletions, reverts, readers, sweeps, parents, archives, sums, takeovers, damage, resets
    others = deletions.REPLICATED, mirrored_groups.GROUP, copied_offsets.GROUP, *http_api.GROUPS, *added_partitions.GROUPS
    writers = *chosen_partitions.GROUPS, running_writers.GROUP, *disturbed_writers.GROUPS, *lock_collections.GROUPS
    loads = late_polls.GROUP, paced_loads.GROUP, *refused_batches.GROUPS
    watches = *replaced_tombstones.GROUPS, *aborted_watches.GROUPS
    run([*(it.GROUP for it in files), *others, *writers, *loads, *watches], sys.argv[1], sys.argv[2:])
