#!/usr/bin/env bash
# Starts three nodes on this machine with the binary that was built last, and stays until Ctrl-C.
#
#   scripts/start_cluster.sh [--nodes N] [--port PORT]
#
# It prints `export PRKDB_SERVER=...`, which tells every other command where the nodes are. When it ends, so do the
# nodes that it started, and their data goes.
set -euo pipefail
cd "$(dirname "$0")/.."
target=${CARGO_TARGET_DIR:-target}
binary=$(ls -t "$target"/dist/prkdb "$target"/release/prkdb "$target"/debug/prkdb 2>/dev/null | head -n 1 || true)
if [ -z "$binary" ]; then
  echo "no binary in $target: run cargo build --release" >&2
  exit 1
fi
exec "$binary" dev "$@"
