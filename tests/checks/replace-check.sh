#!/usr/bin/env bash
# Installs the Kafka clients and builds the SQL sink that replace_check.py needs, and runs it.
# usage: replace-check.sh PRKDB-BINARY
set -euo pipefail
binary=$(realpath "${1:?usage: replace-check.sh PRKDB-BINARY}")
source "$(dirname "$0")/install.sh"
need kafka
# The same build as in edge/test.sh.
target=${CARGO_TARGET_DIR:+$CARGO_TARGET_DIR/edge}
target=$(realpath -m "${target:-$project/edge/target}")
cd "$project/edge"
cargo build --locked --workspace --all-features --quiet --target-dir "$target" --example node_sink
CLASSPATH="$tools/jars/*" python3 -B -u "$project/tests/checks/replace_check.py" "$binary" "$target/debug/examples/node_sink"
