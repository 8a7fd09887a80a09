#!/usr/bin/env bash
# Loads the flights into a range collection, and splits it under an export and a group. Then backs it up, and restores it after its
# retention has passed. Each result must have every flight once. It takes a minute with an optimised binary.
# usage: split-restore.sh PRKDB-BINARY
set -euo pipefail
binary=$(realpath "${1:?usage: split-restore.sh PRKDB-BINARY}")
source "$(dirname "$0")/install.sh"
need resume
work=$(mktemp -d)
trap 'kill $(jobs -p) 2> /dev/null || true; wait; rm -rf "$work"' EXIT
cd "$work"
unset "${!PRKDB_@}"
export PRKDB_CONFIG=none
prkdb() { "$binary" --timeout 10m "$@"; }

# usage: start DIRECTORY OPTION...
start() {
  mkfifo ready
  "$binary" serve --data-dir "$@" --listen 127.0.0.1:0 --http none > ready 2>> "$1.log" &
  node=$!
  read -r line < ready
  rm ready
  PRKDB_SERVER=$(grep -o 'grpc=[^ ]*' <<< "$line" | cut -d= -f2)
  export PRKDB_SERVER
}

# Reads one flight from each line.
check() {
  local found
  found=$(grep -o 'distance[\\":]*[0-9]*' | tr -cd '0-9\n' | awk '{ sum += $1 } END { printf "%d flights, distance %d", NR, sum }')
  echo "$1: $found"
  [ "$found" = "336776 flights, distance 350217607" ]
}
values() { prkdb consume "$@" --exit-at-end -f '%v\n'; }

zstd -q -d "$project/examples/data/flights.csv.zst" -o flights.csv
start data --shards 2
prkdb collection create flights --partitioner range --cleanup compact -q
prkdb batch-put flights.csv -c flights --key-column year,month,day,carrier,flight,origin,sched_dep_time -q

# Both readers have begun, and wait at a full pipe.
exec 3< <(values flights) 4< <(values flights --group slow --commit-on-write)
read -r exported <&3
read -r consumed <&4
prkdb partition split flights:0 --auto --wait --yes -q
{ echo "$exported" && cat <&3; } | check "export"
{ echo "$consumed" && cat <&4 && values flights --group slow --commit-on-write; } | check "group"
prkdb scan -c flights -o ndjson | check "scan"

# The time of this node stands still from here on, so that the short retention passes only for the backup.
kill "$node" && wait "$node"
start data --pause-retention
prkdb collection alter flights --retention 2s --yes -q
prkdb backup create nightly -q
original=$PRKDB_SERVER
prkdb backup restore nightly --data-dir aged -q
start aged
for ((deadline = SECONDS + 300; $(prkdb scan -c flights --count) > 100000; )); do
  ((SECONDS < deadline)) || { echo "the retention removes nothing" >&2; exit 1; }
  sleep 0.5
done

prkdb backup restore nightly --data-dir kept -q
start kept --pause-retention
values flights | check "restored directory, records"
prkdb scan -c flights -o ndjson | check "restored directory, keys"
PRKDB_SERVER=$original
prkdb backup restore nightly --collection flights --as copy -q
values copy | check "restored collection, records"
prkdb scan -c copy -o ndjson | check "restored collection, keys"
