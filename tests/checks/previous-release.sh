#!/usr/bin/env bash
# Checks rolling upgrades from the newest released commit in the table of CHANGELOG.md, with upgrade-check.sh and
# tests/kafka/upgrade.py. The first run builds that commit, and keeps only its binary in the cache.
# usage: previous-release.sh PRKDB-BINARY
set -euo pipefail
new=$(realpath "${1:?usage: previous-release.sh PRKDB-BINARY}")
source "$(dirname "$0")/install.sh"

fail() { echo "previous-release.sh: $*" >&2; exit 1; }

commit=$(sed -nE '/^\| [0-9.]+ \| [0-9a-f]{7,}/ { s/^\| [0-9.]+ \| ([0-9a-f]+).*/\1/p; q }' "$project/CHANGELOG.md")
[ -n "$commit" ] || fail "the table of CHANGELOG.md does not list a released commit"
old=$cache/releases/$commit/prkdb

build() (
  git -C "$project" cat-file -e "$commit^{commit}" || fail "this clone does not have the commit $commit; run: git fetch --unshallow"
  mkdir -p "$(dirname "$old")"
  work=$(mktemp -d "$old.XXXXXX")
  trap 'rm -rf "$work"' EXIT
  git -C "$project" archive "$commit" | tar -x -C "$work"
  cd "$work"
  # In the shared target directory, this build would replace the new binary.
  CARGO_TARGET_DIR=$work/target cargo build --locked --quiet --bin prkdb
  mv target/debug/prkdb "$old"
)

[ -x "$old" ] || build
echo "upgrading from $commit"
"$project/tests/checks/upgrade-check.sh" "$old" "$new" --standby
PRKDB_OLD=$old "$project/tests/kafka/run.sh" "$new" upgrade.py
