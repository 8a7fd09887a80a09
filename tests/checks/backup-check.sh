#!/usr/bin/env bash
# Runs the command of the package's timer with the role `backup`, and the guide's lines for object storage with rclone.
# usage: backup-check.sh PRKDB-BINARY
set -euo pipefail
binary=$(realpath "${1:?usage: backup-check.sh PRKDB-BINARY}")
cd "$(dirname "$0")/../.."
source tests/checks/install.sh
need backups
fail() { echo "FAILED: $*" >&2; exit 1; }

work=$(mktemp -d) nodes=()
trap 'kill "${nodes[@]}" 2> /dev/null || true; wait; rm -rf "$work"' EXIT
cd "$work"
mkdir bin vault
ln -s "$binary" bin/prkdb
unset "${!PRKDB_@}" "${!RCLONE_@}"
# The remote `vault` is a directory.
export PATH=$work/bin:$PATH HOME=$work PRKDB_CONFIG=none RCLONE_CONFIG=/dev/null
export RCLONE_CONFIG_VAULT_TYPE=alias RCLONE_CONFIG_VAULT_REMOTE=$work/vault
admin() { PRKDB_TOKEN_FILE='' PRKDB_CLUSTER_KEY=cluster.key prkdb --timeout 60s "$@"; }
content() { admin scan -c orders && admin consume events --exit-at-end --columns offset,timestamp,value; }
last_backup() { admin metrics -o prometheus | sed -n 's/^prkdb_last_backup_timestamp_seconds //p'; }

start() {
  mkfifo "$1.ready"
  prkdb serve --data-dir "$1" --listen 127.0.0.1:0 --http none --cluster-key cluster.key --segment-bytes 1MiB > "$1.ready" 2> "$1.log" &
  nodes+=($!)
  read -r ready < "$1.ready" || fail "the node did not start: $(< "$1.log")"
  PRKDB_SERVER=$(grep -o 'grpc=[^ ]*' <<< "$ready" | cut -d= -f2)
  export PRKDB_SERVER
}

# Runs the block of the guide that has these words.
guide() {
  local lines
  lines=$(awk -v words="$1" 'BEGIN { RS = "```" } /^sh\n/ && index($0, words) { print substr($0, 4) }' "$project/docs/guide/backups.md")
  [ -n "$lines" ] || fail "the guide has no lines with: $1"
  bash -euo pipefail -c "${lines//\/var\/lib\/prkdb-backups/$BACKUP_DIR}"
}

set -a
source "$project/packaging/backup.env"
BACKUP_DIR=$work/backups BACKUP_KEEP=2 PRKDB_TOKEN_FILE=$work/backup.token
set +a
timer=$(sed -n 's|^ExecStart=/usr/bin/||p' "$project/packaging/prkdb-backup.service")

prkdb auth init -q
start data
admin user create nightly --role backup -q > backup.token
admin collection create orders -q
[ "$(last_backup)" = 0 ] || fail "a new cluster has a last backup"
began=$(date +%s)
for run in 1 2 3; do
  seq 1000 | sed "s/.*/order-&,run $run/" | admin batch-put -c orders --separator , -q
  seq 1000 | admin produce events --create=1 -q
  bash -c "$timer"
done
kept=$(find backups -type f | wc -l)
[ "$kept" = 2 ] || fail "$kept files are kept, not 2"
(($(last_backup) >= began)) || fail "the metric has the time $(last_backup)"
content > expected

guide 'rclone copy'
# An older backup of the cluster from before a restore, whose id sorts last.
touch vault/prkdb/prkdb-ffffffff-20200101T000000.000Z.backup
guide 'rclone lsf'
original=$PRKDB_SERVER
start restored
content | cmp - expected || fail "the newest backup of the timer has other content"
echo "the timer's command ran 3 times and kept $kept backups; the newest came back through rclone with $(wc -l < expected) equal rows"

kill "${nodes[1]}" && wait "${nodes[1]}"
rm -r restored restored.ready vault/*
PRKDB_SERVER=$original
guide 'rclone rcat'
guide 'rclone lsf'
start restored
content | cmp - expected || fail "the backup that went through a pipe has other content"
echo "a backup went to rclone through a pipe, and came back equal"

# Like a mounted bucket, this file system can neither link nor rename on a condition.
PRKDB_SERVER=$original strace -f -o /dev/null -e trace=renameat2,linkat -e inject=renameat2:error=EINVAL:when=1 \
  -e inject=linkat:error=EOPNOTSUPP prkdb --timeout 60s backup rotate bucket || fail "a backup needs hard links"
