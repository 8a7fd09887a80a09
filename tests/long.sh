#!/usr/bin/env bash
# Runs that are too long for every change.
# usage: tests/long.sh TIER [--budget TIME] [OPTIONS...]
#   fuzz    mutates what every parser reads. --budget is the time of each target (default 10m).
#           [--jobs N] so many at a time (default: one for each core), [TARGET...] only these.
#   model   runs 10,000 cases of operations on a shard against a map, or PRKDB_MODEL_CASES.
#   crash   cuts the power on a simulated disk, 20 times as often as each change does, or --rounds N times.
#   groups  lets readers of a consumer group come, go, die and freeze for a minute, or --seconds N.
#   power   cuts the power under a node, 500 times or --cuts N; needs root. --budget does not end it.
#   world   simulates whole clusters under faults, from new seeds, and goes past --budget until they have reached each step
#           of a membership change. Then it repeats seeds and plants defects, which --budget does not end.
#           [seeds] [twice] [planted] only these parts.
#   soak    runs three nodes under steady churn for an hour or [MINUTES], and fails if they keep growing. [BINARY] saves the build.
#   half    makes disks, links and processes of real clusters half work, and prints the longest pause of the clients; needs root.
#           [--jobs N] so many at a time, [--seconds N] for so long instead of 90, [FAULT@ROLE...] only these.
#   seeds   runs all tests, those of clusters too, with 3 new seeds or --rounds N.
# Every run has a new seed, which it prints; PRKDB_SEED=N repeats a run.
# A tier is a file in tests/long, which gets the budget in seconds and the other options.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
fail() { echo "long.sh: $*" >&2; exit 2; }

# 90, 90s, 10m or 2h, in seconds.
seconds() {
  [[ $1 =~ ^([0-9]+)([smh]?)$ ]] || fail "--budget $1: write 90s, 10m or 2h"
  case ${BASH_REMATCH[2]} in
    m) echo $((BASH_REMATCH[1] * 60)) ;;
    h) echo $((BASH_REMATCH[1] * 3600)) ;;
    *) echo "${BASH_REMATCH[1]}" ;;
  esac
}

tier=${1:-}
[[ -n $tier && -f $root/tests/long/$tier.sh ]] || { sed -n '2,/^set/{/^set/d;s/^# //;p}' "$0" >&2; exit 2; }
shift
budget=600
options=()
while (($#)); do
  case $1 in
    --budget) budget=$(seconds "${2:?--budget takes a time}"); shift 2 ;;
    *) options+=("$1"); shift ;;
  esac
done
cd "$root"
export PRKDB_SEED=${PRKDB_SEED:-$SRANDOM}
export PROPTEST_RNG_SEED=$PRKDB_SEED
echo "PRKDB_SEED=$PRKDB_SEED"
exec bash "tests/long/$tier.sh" "$budget" "${options[@]}"
