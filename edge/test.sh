#!/usr/bin/env bash
# Tests the crates of this workspace. Starts PostgreSQL, PgBouncer, MariaDB and a node, and fails if one is missing.
#
#   edge/test.sh [PRKDB-BINARY [PART...]]     PART: lints, build, guide, storages, sqlite, postgres, pgbouncer, mysql; default: all
#
# PRKDB_KILLS sets how often programs and servers are killed, and PRKDB_SEEDS how many random histories run on each storage.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
binary=$(realpath -m "${1:-${CARGO_TARGET_DIR:-$here/../target}/debug/prkdb}")
[ -x "$binary" ] || { echo "there is no $binary: run cargo build, or name the binary" >&2; exit 2; }
parts=("${@:2}")
[ ${#parts[@]} -gt 0 ] || parts=(lints guide storages sqlite postgres pgbouncer mysql)
[ -z "${CARGO_TARGET_DIR:-}" ] || CARGO_TARGET_DIR=$(realpath -m "$CARGO_TARGET_DIR/edge")
cd "$here"

work=$(mktemp -d)
chmod 755 "$work"
"$binary" serve --listen 127.0.0.1:0 --http none --data-dir "$work/node" --ready-file "$work/ready" > "$work/node.log" 2>&1 &
node=$!
clean_up() {
  { kill "$node" && wait "$node"; } || true
  for server in pgbouncer postgres mysql; do ./servers.sh stop "$work" "$server"; done
  rm -rf "$work"
}
trap clean_up EXIT
until [ -s "$work/ready" ]; do
  if ! kill -0 "$node" || ((SECONDS > 120)); then cat "$work/node.log" >&2; exit 1; fi
  sleep 0.1
done
PRKDB_SERVER=$(sed 's/.*"grpc":"\([^"]*\)".*/\1/' "$work/ready")
export PRKDB_SERVER PRKDB_SQL_URL PRKDB_SQL_DIR=$work PRKDB_BIN=$binary

all=(--locked --workspace --all-features --quiet)
for part in "${parts[@]}"; do
  echo "-- $part, after $SECONDS s"
  case $part in
    lints)
      cargo fmt --check
      cargo clippy "${all[@]}" --all-targets -- --deny warnings
      ;;
    build) cargo test "${all[@]}" --no-run ;;
    guide) cargo test "${all[@]}" --doc ;;
    storages) cargo test "${all[@]}" --lib --test storages ;;
    pgbouncer)
      PRKDB_SQL_URL=$(./servers.sh start "$work" postgres)
      pooler=$(./servers.sh start "$work" pgbouncer)
      PRKDB_SQL_POOLER_URL=$pooler cargo test "${all[@]}" --test sql -- --test-threads 4
      ;;
    *)
      PRKDB_SQL_URL=sqlite:
      [ "$part" = sqlite ] || PRKDB_SQL_URL=$(./servers.sh start "$work" "$part")
      cargo test "${all[@]}" --test sql -- --test-threads 4
      cargo test "${all[@]}" --test sql -- --ignored
      ;;
  esac
done
