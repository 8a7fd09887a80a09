#!/usr/bin/env bash
# One user fills the disk. Groups read on, the user is shut out, `status` names the collection, and a backup has every record.
# Needs root, for a small disk of its own.
# usage: full-disk.sh PRKDB-BINARY
set -euo pipefail
binary=$(realpath "$1")
work=$(mktemp -d)
node=
stop() {
  [ -z "$node" ] || kill -9 "$node" 2>/dev/null || true
  [ -z "$node" ] || wait "$node" 2>/dev/null || true
  node=
}
trap 'stop; ! mountpoint -q "$work/disk" || umount "$work/disk"; rm -rf "$work"' EXIT
fail() { echo "FAILED: $*" >&2; tail -n 20 "$work/log" >&2; exit 1; }
prkdb() { "$binary" --timeout 100s --connect-timeout 100s "$@"; }
start() {
  : >"$work/ready"
  "$binary" serve --listen 127.0.0.1:0 --http none --data-dir "$1" --segment-bytes 2MiB >"$work/ready" 2>>"$work/log" &
  node=$!
  until grep -qs '^prkdb ready' "$work/ready"; do
    kill -0 "$node" || fail "the node did not start on $1"
    sleep 0.01
  done
  PRKDB_SERVER=$(sed -n 's/.*grpc=\([^ ]*\).*/\1/p' "$work/ready")
  export PRKDB_SERVER
}
status() { prkdb status -o json "$@" || true; }
next_order() { prkdb consume orders --group billing --commit-on-write -n 1 --columns value --no-headers -o csv; }
ends() { prkdb collection list --columns name,log-end; }

prkdb auth init "$work/key" -q
export PRKDB_CLUSTER_KEY=$work/key
mkdir "$work/disk"
head -c 750000 /dev/urandom | base64 -w 50000 >"$work/records"

for checkpoint in none old; do
  mount -t tmpfs -o size=400m none "$work/disk"
  start "$work/disk/data"
  prkdb user create ads --role owner:clicks --no-token -q
  prkdb user create shop --role reader:orders >"$work/token" 2>>"$work/log"
  prkdb collection create clicks -q
  seq 9 | prkdb produce orders --create=1 -q
  [ "$checkpoint" = none ] || prkdb snapshot create >/dev/null
  # 64 MiB of it are the node's reserve.
  mount -o remount,size=80m "$work/disk"
  for n in $(seq 200); do
    # After a refusal the node may still find room for a smaller segment, so these answers are kept.
    if ! prkdb produce clicks "$work/records" -q 2>"$work/error"; then
      whole=$(status)
      seen=$(unset PRKDB_CLUSTER_KEY; status --token-file "$work/token")
      if [[ $whole == *disk_full* && $seen == *disk_full* ]]; then break; fi
    fi
    [ "$n" -lt 200 ] || fail "the disk was never full"
  done

  [[ $whole == *"prkdb collection truncate clicks"* ]] || fail "the hint does not name the largest collection: $whole"
  [[ $seen != *clicks* ]] || fail "the status for a user who may not see the collection: $seen"
  orders=$(next_order || true)$(next_order || true)
  [ "$orders" = 12 ] || fail "the group has read '$orders' instead of 1 and 2"
  prkdb user revoke ads owner:clicks -q || fail "no role is revoked"
  prkdb user drop ads --yes -q || fail "no user is dropped"
  prkdb backup create "$work/$checkpoint.backup" -q || fail "no backup is made"
  code=0
  state=$(prkdb clean --removable 2>/dev/null) || code=$?
  [[ $code = 8 && $state == *"not enough free disk space"* ]] || fail "clean has exited with $code: $state"
  before=$(ends)
  stop
  umount "$work/disk"

  prkdb backup restore "$work/$checkpoint.backup" --data-dir "$work/$checkpoint" --keep-users --reuse-offsets -q 2>"$work/error" || fail "restore: $(cat "$work/error")"
  start "$work/$checkpoint"
  [ "$(ends)" = "$before" ] || fail "the backup has $(ends), and the node had $before"
  [ "$(next_order)" = 3 ] || fail "the backup lacks the group's commit"
  [[ $(prkdb user list) != *ads* ]] || fail "the backup has the dropped user"
  stop
  echo "a full disk (checkpoint: $checkpoint): a group read on, a user was dropped, the backup had everything"
done
