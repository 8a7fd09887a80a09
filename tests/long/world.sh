#!/usr/bin/env bash
# The long run of the simulation of whole clusters: new seeds, twenty of them twice, and the planted defects.
# usage: tests/long.sh world [--seeds N]
set -euo pipefail
shift
seeds=300
while (($#)); do
  case $1 in
    --seeds) seeds=${2:?--seeds takes a number}; shift 2 ;;
    *) echo "world: unknown option $1" >&2; exit 2 ;;
  esac
done
world() { cargo --config .ci/optimised.toml test --locked --workspace --test world -- --nocapture --test-threads 1 "$@"; }
PRKDB_SEEDS=$seeds world seeds_keep_every_promise
PRKDB_SEEDS=$seeds world all_kinds_of_clients
PRKDB_SEEDS=$seeds world recoveries_keep
PRKDB_SEEDS=$seeds world an_archive
PRKDB_SEEDS=20 world the_same_bytes
world --include-ignored planted
