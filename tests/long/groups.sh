#!/usr/bin/env bash
# The long run of the consumer groups' test: 3 to 8 reading processes that are started, stopped, killed and frozen past
# their session while 300,000 records arrive and the node is killed twice. It takes a minute, or --seconds N.
# usage: tests/long.sh groups [--seconds N] [--records N] [--seed N]
set -euo pipefail
shift
seconds=60 records=300000
while (($#)); do
  case $1 in
    --seconds) seconds=${2:?--seconds takes a number}; shift 2 ;;
    --records) records=${2:?--records takes a number}; shift 2 ;;
    --seed) export PRKDB_SEED=${2:?--seed takes a number}; shift 2 ;;
    *) echo "groups: unknown option $1" >&2; exit 2 ;;
  esac
done
export PRKDB_GROUP_SECONDS=$seconds PRKDB_GROUP_RECORDS=$records
exec cargo test --locked --workspace --test kill -- --nocapture a_group_leaves_nothing_out
