#!/usr/bin/env bash
# Runs the measuring examples with few records. Each must print its figures, and leave no file behind.
# usage: examples-check.sh DIRECTORY     such as target/debug/examples, after cargo build --examples
set -euo pipefail
examples=${1:?usage: examples-check.sh DIRECTORY}
TMPDIR=$(mktemp -d)
export TMPDIR
trap 'rm -rf "$TMPDIR"' EXIT
for example in kafka_comparison=3 streaming_benchmark=2 ultra_performance=4 max_performance=4; do
  name=${example%=*} expected=${example#*=}
  printed=$("$examples/$name" 20000)
  echo "$printed"
  count=$(grep -cE ' [1-9][0-9]* records/s +[0-9.]+ MB/s' <<< "$printed" || true)
  [ "$count" = "$expected" ] || { echo "FAILED: $name printed $count figures, not $expected" >&2; exit 1; }
  [ -z "$(ls "$TMPDIR")" ] || { echo "FAILED: $name left $(ls "$TMPDIR") behind" >&2; exit 1; }
done
