#!/usr/bin/env bash
# Disks, links and processes of real clusters that half work, each for 90 seconds. It builds a release binary unless it is given one.
# usage: tests/long.sh half [--jobs N] [--seconds N] [FAULT@ROLE...]     PRKDB_BIN=BINARY saves the build
set -euo pipefail
shift
binary=${PRKDB_BIN:-}
if [[ -z $binary ]]; then
  cargo build --release --locked --quiet --package prkdb
  binary=${CARGO_TARGET_DIR:-target}/release/prkdb
fi
source tests/checks/install.sh
need half
exec python3 -B tests/checks/half_check.py "$binary" "$@"
