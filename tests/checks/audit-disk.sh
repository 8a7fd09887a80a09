#!/usr/bin/env bash
# Checks that the audit log has only whole lines after its disk was full. Needs root.
# usage: audit-disk.sh PRKDB-BINARY
set -euo pipefail
binary=$(realpath "$1")
work=$(mktemp -d)
node=
finish() {
  [ -z "$node" ] || { kill -9 "$node"; wait "$node"; } 2>/dev/null || true
  ! mountpoint -q "$work/disk" || umount "$work/disk"
  rm -rf "$work"
}
trap finish EXIT
fail() { echo "FAILED: $*" >&2; tail -n 20 "$work/log" >&2; exit 1; }
prkdb() { "$binary" --timeout 100s --connect-timeout 100s "$@"; }
# usage: await PATTERN FILE
await() {
  for _ in $(seq 2000); do
    ! grep -qs "$1" "$2" || return 0
    sleep 0.05
  done
  fail "$2 never had '$1'"
}

cd "$work"
mkdir disk
mount -t tmpfs -o size=64k tmpfs disk
"$binary" auth init >/dev/null 2>&1
export PRKDB_CLUSTER_KEY=$work/cluster.key
"$binary" serve --listen 127.0.0.1:0 --http none --data-dir data --audit-log disk/audit.log >ready 2>log &
node=$!
await '^prkdb ready' ready
PRKDB_SERVER=$(sed -n 's/.*grpc=\([^ ]*\).*/\1/p' ready)
export PRKDB_SERVER

prkdb collection create first -q
await first disk/audit.log
cat /dev/zero >disk/filler 2>/dev/null || true
# These lines exceed the page that the file already has.
for n in $(seq 40); do prkdb user create "user-$n" --role monitor >/dev/null 2>&1; done
await 'the audit log cannot be written' log
rm disk/filler
prkdb collection create last -q
await "collection 'last'" disk/audit.log
python3 -m json.tool --json-lines disk/audit.log >/dev/null || fail "the audit log has a damaged line"
echo "the disk of the audit log was full: all its lines are whole"
