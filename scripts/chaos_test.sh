#!/usr/bin/env bash
# Eight ways in which nodes fail while clients read and write. Prints how many calls succeeded and how long writes
# paused; fails where one in a thousand does not, or where an answer is none that a single copy could give.
#
#   scripts/chaos_test.sh [SCENARIO ...]
#
# Scenarios: leader_killed follower_killed all_killed two_of_five_killed leader_frozen leader_cut_off
# leader_cut_one_way disk_full. The last one needs root, for a small disk of its own.
# On a busy machine, set PRKDB_CHECK_SPEED=0: then a call or a pause may take longer than 5 s.
set -euo pipefail
cd "$(dirname "$0")/.."
export PRKDB_CHECK_SPEED=${PRKDB_CHECK_SPEED:-1}

all="leader_killed follower_killed all_killed two_of_five_killed leader_frozen leader_cut_off leader_cut_one_way disk_full"
[ $# -gt 0 ] || set -- $all
config=(${PRKDB_CARGO_CONFIG:+--config "$PRKDB_CARGO_CONFIG"})
disk=
trap '[ -z "$disk" ] || { umount "$disk" && rm -rf "$disk" "$disk.value"; }' EXIT
for scenario; do
  case " $all " in *" $scenario "*) ;; *) echo "no scenario '$scenario': $all" >&2; exit 2 ;; esac
  more=()
  if [ "$scenario" = disk_full ]; then
    [ "$(id -u)" = 0 ] || { echo "disk_full mounts a small disk: run it as root" >&2; exit 1; }
    disk=$(mktemp -d)
    mount -t tmpfs -o size=160m none "$disk"
    export PRKDB_SMALL_DISK=$disk
    more=(--ignored)
  fi
  log=$(mktemp)
  if cargo "${config[@]}" test --locked --workspace --test cluster -- --exact "chaos::$scenario" --nocapture "${more[@]}" >"$log" 2>&1 &&
    grep -q '^test result: ok. 1 passed' "$log"; then
    grep -a 'calls succeeded' "$log" || echo "$scenario: passed"
    rm "$log"
  else
    cat "$log" >&2
    exit 1
  fi
done
