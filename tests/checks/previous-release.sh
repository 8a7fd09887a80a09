#!/usr/bin/env bash
# Checks rolling upgrades from the newest released commit in the table of CHANGELOG.md, with upgrade-check.sh and
# tests/kafka/upgrade.py, and the refusal of the release before it. The first run builds both, and caches only their binaries.
# usage: previous-release.sh PRKDB-BINARY
set -euo pipefail
new=$(realpath "${1:?usage: previous-release.sh PRKDB-BINARY}")
source "$(dirname "$0")/install.sh"

fail() { echo "previous-release.sh: $*" >&2; exit 1; }

mapfile -t commits < <(sed -nE 's/^\| [0-9.]+ \| ([0-9a-f]{7,}).*/\1/p' "$project/CHANGELOG.md")
((${#commits[@]} >= 2)) || fail "the table of CHANGELOG.md does not list two released commits"
previous=$cache/releases/${commits[0]}/prkdb older=$cache/releases/${commits[1]}/prkdb

# usage: build COMMIT BINARY
build() (
  commit=$1 old=$2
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

[ -x "$previous" ] || build "${commits[0]}" "$previous"
[ -x "$older" ] || build "${commits[1]}" "$older"
echo "upgrading from ${commits[0]}"
"$project/tests/checks/upgrade-check.sh" "$previous" "$new" --standby
PRKDB_OLD=$previous "$project/tests/kafka/run.sh" "$new" upgrade.py
"$project/tests/checks/old_release_check.py" "$older" "$previous" "$new"
