#!/usr/bin/env bash
# Checks that `cargo run` needs only libraries that `cargo test --workspace` builds too.
# usage: built-once.sh
set -euo pipefail
cd "$(dirname "$0")/../.."
config=(${PRKDB_CARGO_CONFIG:+--config "$PRKDB_CARGO_CONFIG"})
# The name of a library has a hash of its features, its profile and its dependencies.
libraries() { cargo "${config[@]}" "$@" --locked --quiet --message-format json | grep -oE '[^"]+/lib[^"/]+-[0-9a-f]{16}\.(rlib|so)' | sort -u; }
of_tests=$(libraries test --workspace --no-run)
of_binary=$(libraries build --bin prkdb)
twice=$(comm -13 <(echo "$of_tests") <(echo "$of_binary"))
if [ -n "$twice" ]; then
  printf '%s\n' "$twice" "FAILED: these are compiled twice; add the tests' features to crates/prkdb-features/Cargo.toml" >&2
  exit 1
fi
echo "the tests use all $(wc -l <<< "$of_binary") libraries of the binary"
