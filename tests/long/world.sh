#!/usr/bin/env bash
# The long run of the simulation of whole clusters: new seeds of all kinds for the budget, twenty seeds twice, and the
# planted defects.
# usage: tests/long.sh world [--budget TIME] [seeds] [twice] [planted]
set -euo pipefail
budget=$1
shift
(($#)) || set -- seeds twice planted
# CI reuses the build of its other steps, because a second build takes longer than the seeds.
build=(--profile simulation)
[ -z "${PRKDB_CARGO_CONFIG:-}" ] || build=(--config "$PRKDB_CARGO_CONFIG")
world() { cargo test "${build[@]}" --locked --workspace --test world -- --nocapture --test-threads 1 --include-ignored "$1"; }
for part; do
  case $part in
    seeds) PRKDB_SECONDS=$budget world new_seeds ;;
    twice) PRKDB_SEEDS=20 world the_same_bytes ;;
    planted) world planted ;;
    *) echo "world: unknown part $part: write seeds, twice or planted" >&2; exit 2 ;;
  esac
done
