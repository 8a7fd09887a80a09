#!/usr/bin/env bash
# Prints the path of the binary of a released commit. The first run builds it, and caches only the binary.
# usage: released-binary.sh COMMIT
set -euo pipefail
commit=${1:?usage: released-binary.sh COMMIT}
source "$(dirname "$0")/install.sh"

binary=$cache/releases/$commit/prkdb
if [ ! -x "$binary" ]; then
  git -C "$project" cat-file -e "$commit^{commit}" ||
    { echo "released-binary.sh: this clone does not have the commit $commit; run: git fetch --unshallow" >&2; exit 1; }
  mkdir -p "$(dirname "$binary")"
  work=$(mktemp -d "$binary.XXXXXX")
  trap 'rm -rf "$work"' EXIT
  git -C "$project" archive "$commit" | tar -x -C "$work"
  # In the shared target directory, this build would replace the new binary.
  (cd "$work" && CARGO_TARGET_DIR=$work/target cargo build --locked --quiet --bin prkdb >&2)
  mv "$work/target/debug/prkdb" "$binary"
fi
echo "$binary"
