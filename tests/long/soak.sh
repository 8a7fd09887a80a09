#!/usr/bin/env bash
# Three nodes with steady data and much churn, for an hour or MINUTES. It builds a release binary unless it is given one.
# usage: tests/long.sh soak [MINUTES] [BINARY]     or PRKDB_BIN=BINARY
set -euo pipefail
shift
minutes=60 binary=${PRKDB_BIN:-}
for argument; do
  if [[ $argument =~ ^[0-9]+(\.[0-9]+)?$ ]]; then minutes=$argument; else binary=$argument; fi
done
if [[ -z $binary ]]; then
  cargo build --release --locked --quiet --package prkdb
  binary=${CARGO_TARGET_DIR:-target}/release/prkdb
fi
[[ -f $binary && -x $binary ]] || { echo "soak: $binary is no program: name the binary of prkdb" >&2; exit 2; }
exec python3 -B tests/long/soak.py "$binary" "$minutes"
