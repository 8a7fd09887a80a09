#!/usr/bin/env bash
# The checks that need root: a node on a disk that fills up, on a loop device of its own, and one whose
# sync fails or is slow.
# usage: root-checks.sh PRKDB-BINARY
set -euo pipefail
binary=$(realpath "$1")
work=$(mktemp -d)
node= loop=
finish() {
  [ -z "$node" ] || kill -9 "$node" 2>/dev/null || true
  [ -z "$node" ] || wait "$node" 2>/dev/null || true
  mountpoint -q "$work/disk" && umount "$work/disk"
  [ -z "$loop" ] || losetup -d "$loop"
  rm -rf "$work"
}
trap finish EXIT
until_ready() {
  until grep -qs '^prkdb ready' "$work/ready"; do
    kill -0 "$node" || fail "$1"
    sleep 0.01
  done
}
# Kills the node on the small disk and starts it on what is there.
start_again() {
  kill -9 "$node"
  wait "$node" 2>/dev/null || true
  : >"$work/ready"
  "$binary" serve --listen "$PRKDB_SERVER" --http none --data-dir "$work/disk/data" \
    --segment-bytes 16MiB >"$work/ready" 2>>"$work/log" &
  node=$!
  until_ready "$1"
}
fail() { echo "FAILED: $*" >&2; tail -n 20 "$work/log" >&2; exit 1; }

source "$(dirname "$0")/install.sh"
need root

# 64 MiB of it are the node's reserve for a full disk.
truncate -s 256M "$work/image"
loop=$(losetup --find --show "$work/image")
mkfs.ext4 -q -m 0 "$loop"
mkdir "$work/disk"
mount "$loop" "$work/disk"
fallocate -l 60M "$work/disk/filler"

# It acts as an old release, so that the next start must store the feature level on the full disk.
PRKDB_PLANTED_BUG=StaysBelowPreviousLevel "$binary" serve --listen 127.0.0.1:0 --http 127.0.0.1:0 --data-dir "$work/disk/data" \
  --segment-bytes 16MiB >"$work/ready" 2>"$work/log" &
node=$!
until_ready "the node did not start"
PRKDB_SERVER=$(sed -n 's/.*grpc=\([^ ]*\).*/\1/p' "$work/ready")
export PRKDB_SERVER
prkdb() { "$binary" --connect-timeout 100s "$@"; }

http=$(sed -n 's/.*http=\([^ ]*\).*/\1/p' "$work/ready")
probe() { curl --silent --noproxy '*' --max-time 60 "http://$http$1"; }

prkdb put before full
head -c 900000 /dev/urandom >"$work/value"
last=0
# After a refusal the node may still find room for a smaller segment, and take a few more values.
for n in $(seq 400); do
  if prkdb put "key-$n" --value-file "$work/value" --retries 0 >/dev/null 2>"$work/error"; then
    last=$n
  else
    grep -q 'enough free space' "$work/error" || fail "refused for another reason: $(cat "$work/error")"
    code=0
    prkdb status -o json >"$work/status" 2>&1 || code=$?
    if [ "$code" -eq 10 ] && grep -q disk_full "$work/status" && [[ $(probe /readyz) == *"disk is full"* ]]; then break; fi
  fi
  [ "$n" -lt 400 ] || fail "status or /readyz never reported a full disk: $(prkdb status 2>&1; probe /readyz)"
done
[ "$(prkdb get before)" = full ] || fail "reads do not go on"
[ "$(probe '/readyz?exclude=disk')" = ready ] || fail "/readyz?exclude=disk on a full disk: $(probe '/readyz?exclude=disk')"
grep -q 'default has [0-9]* MiB and a key index.*collection drop default' "$work/status" || fail "the hint: $(cat "$work/status")"
echo "full after $last values: refused by name, reads go on, status 10, ready except for the disk"

for n in 1 2 3; do
  start_again "the node did not start on the full disk, start $n"
  [ "$(prkdb get before)" = full ] || fail "reads do not go on after start $n"
done
echo "killed and started three times on the full disk"

rm "$work/disk/filler"
for n in $(seq 100); do
  if prkdb put after "room $n" --retries 0 >/dev/null 2>&1; then break; fi
  [ "$n" -lt 100 ] || fail "writes did not go on after space came back"
  sleep 0.1
done
[ "$(prkdb get after | cut -d' ' -f1)" = room ] || fail "the write after it is not there"
grep -q 'older releases cannot join.*level.*10' "$work/log" || fail "the node accepts writes without feature level 10"
start_again "the node did not start again"
prkdb get "key-$last" --raw | cmp - "$work/value" || fail "an acknowledged value is gone"
echo "space came back: writes went on by themselves; all there after kill -9"

# A collection is dropped on a full disk: the space comes back, though the checkpoint that frees it needs some itself.
start_empty() {
  kill -9 "$node"
  wait "$node" 2>/dev/null || true
  rm -r "$work/disk/data"
  : >"$work/ready"
  "$binary" serve --listen "$PRKDB_SERVER" --http none --data-dir "$work/disk/data" \
    --segment-bytes 8MiB --checkpoint-bytes 16MiB >"$work/ready" 2>>"$work/log" &
  node=$!
  until_ready "the node did not start on an empty disk"
  prkdb collection create big --no-index -q
}
produce() { head -c "$1" /dev/urandom | base64 -w 1000 | prkdb produce big -q 2>"$work/error"; }
free() { df --output=avail -B1M "$work/disk" | tail -n 1; }
# Drops the collection, and waits until $1 MiB are free and writes go on.
drop_frees() {
  prkdb collection drop big --confirm big -q
  for n in $(seq 600); do
    if [ "$(free)" -gt "$1" ] && prkdb put after dropped -q 2>"$work/error"; then break; fi
    [ "$n" -lt 600 ] || fail "after a drop $(free) MiB are free, and a put says: $(cat "$work/error")"
    sleep 0.1
  done
}
start_empty
if produce 300000000; then fail "the disk was never full"; fi
drop_frees 100
echo "the collection that filled the disk was dropped: $(free) MiB are free, writes go on"

start_empty
produce 75000000 || fail "produce: $(cat "$work/error")"
# The file system and the node may each give back some space after the first attempt.
for n in $(seq 100); do
  cat /dev/zero >>"$work/disk/filler" 2>/dev/null || true
  sync --file-system "$work/disk"
  if [ "$n" -ge 3 ] && [ "$(free)" -le 1 ]; then break; fi
  [ "$n" -lt 100 ] || fail "another program did not fill the disk: $(free) MiB are free"
done
drop_frees 48
echo "another program filled the disk, a collection was dropped: $(free) MiB are free, writes go on"

"$(dirname "$0")/full-disk.sh" "$binary"
"$(dirname "$0")/audit-disk.sh" "$binary"
"$(dirname "$0")/maps_check.py" "$binary"
"$(dirname "$0")/cut_check.py"

# A disk whose sync fails: the writer is told that nobody knows, the node ends at once, nothing that
# was acknowledged is gone. The node also syncs between two puts: where that fails, the next put finds no node, and
# another sync is tried.
kill -9 "$node"
wait "$node" 2>/dev/null || true
for sync in $(seq 60 70); do
  rm -rf "$work/data"
  : >"$work/ready"
  strace -f -o /dev/null -e trace=fdatasync -e inject=fdatasync:error=EIO:when="$sync"+ \
    "$binary" serve --listen 127.0.0.1:0 --http none --data-dir "$work/data" \
    >"$work/ready" 2>"$work/log" &
  node=$!
  until_ready "the node did not start under strace"
  PRKDB_SERVER=$(sed -n 's/.*grpc=\([^ ]*\).*/\1/p' "$work/ready")
  code=0 last=0
  for n in $(seq 200); do
    prkdb put "synced-$n" "$n" --retries 0 >/dev/null 2>"$work/error" || { code=$?; break; }
    last=$n
  done
  ended=0
  wait "$node" || ended=$?
  [ "$ended" -eq 13 ] || fail "a node whose sync failed: exit $ended"
  [ "$code" -eq 4 ] || break
done
[ "$code" -eq 5 ] || fail "a put whose sync failed: exit $code, $(cat "$work/error")"
grep '^prkdb: ' "$work/log" | grep -q 'Input/output error\|input/output error' ||
  fail "the error is not named"
: >"$work/ready"
"$binary" serve --listen "$PRKDB_SERVER" --http none --data-dir "$work/data" \
  >"$work/ready" 2>>"$work/log" &
node=$!
until_ready "the node did not start after a failed sync"
for n in $(seq "$last"); do
  [ "$(prkdb get "synced-$n")" = "$n" ] || fail "synced-$n was acknowledged and is gone"
done
echo "sync failed after $last puts: exit 5 for the writer, 13 for the node; all $last are there"

# A slow disk: the node warns, and names the work that ran during a sync. Large values keep it zeroing small segments.
kill -9 "$node"
wait "$node" 2>/dev/null || true
rm -rf "$work/data"
: >"$work/ready"
strace -D -f --seccomp-bpf -qqq -o /dev/null -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_exit=100000 \
  "$binary" serve --listen 127.0.0.1:0 --http none --data-dir "$work/data" --segment-bytes 128KiB \
  --log-format json --log-level info,prkdb::driver=debug >"$work/ready" 2>"$work/log" &
node=$!
until_ready "the node did not start on a slow disk"
PRKDB_SERVER=$(sed -n 's/.*grpc=\([^ ]*\).*/\1/p' "$work/ready")
n=0
until grep -q '"slow disk".*"meanwhile":"[^"]*zeroing a segment' "$work/log"; do
  n=$((n + 1))
  [ "$n" -le 100 ] || fail "no slow group names the zeroing of a segment"
  prkdb put large "$(printf '%040000d' 0)" >/dev/null
done
grep -q '"WARN".*"slow sync".*"meanwhile":' "$work/log" || fail "a slow sync got no warning"
echo "a slow disk: the node warns, and names the zeroing of a segment after $n puts"

# A group commits the records in a file only after that file is synced.
echo record | prkdb produce lines --create=1 -q
strace -f -o /dev/null -e trace=fdatasync -e inject=fdatasync:error=EIO \
  "$binary" --server "$PRKDB_SERVER" consume lines --group g --exit-at-end >"$work/records" 2>"$work/error" &&
  fail "consume succeeded although the sync of its file failed"
for expected in record ""; do
  prkdb consume lines --group g --exit-at-end --format %v >"$work/records"
  [ "$(cat "$work/records")" = "$expected" ] || fail "the group read '$(cat "$work/records")' instead of '$expected'"
done
echo "a file whose sync fails: its record is not committed, and is read again"

# A node without a key serves only the accounts that it was told to.
chmod 711 "$work"
cp "$binary" "$work/prkdb"
as_nobody() { setpriv --reuid 65534 --regid 65534 --clear-groups env -i -C / PATH="$PATH" "$@"; }
for case in "somebody 6 403" "65534 0 200" "all 0 200"; do
  read -r accounts expected status <<<"$case"
  kill -9 "$node"
  wait "$node" 2>/dev/null || true
  : >"$work/ready"
  "$binary" serve --listen 127.0.0.1:0 --http 127.0.0.1:0 --data-dir "$work/accounts" --local-users "$accounts" >"$work/ready" 2>"$work/log" &
  node=$!
  until_ready "the node did not start with --local-users $accounts"
  PRKDB_SERVER=$(sed -n 's/.*grpc=\([^ ]*\).*/\1/p' "$work/ready")
  http=$(sed -n 's/.*http=\([^ ]*\).*/\1/p' "$work/ready")
  prkdb put secret classified
  code=0
  as_nobody "$work/prkdb" --server "$PRKDB_SERVER" --connect-timeout 100s get secret >/dev/null 2>"$work/error" || code=$?
  [ "$code" = "$expected" ] || fail "another account gets exit code $code with --local-users $accounts: $(cat "$work/error")"
  for request in "/v1/collections/default/keys/secret $status" "/readyz 200" "/metrics 200"; do
    got=$(as_nobody curl --silent --noproxy '*' --max-time 60 --output /dev/null --write-out '%{http_code}' "http://$http${request% *}")
    [ "$got" = "${request#* }" ] || fail "another account gets status $got for ${request% *} with --local-users $accounts"
  done
done
echo "another account: it is served only with --local-users"
