#!/usr/bin/env bash
# Checks rolling upgrades from the newest released commit in the table of CHANGELOG.md, with upgrade-check.sh,
# upgrades_check.py and tests/kafka/upgrade.py, and the refusal of the release before it. The first run builds both.
# usage: previous-release.sh PRKDB-BINARY
set -euo pipefail
new=$(realpath "${1:?usage: previous-release.sh PRKDB-BINARY}")
source "$(dirname "$0")/install.sh"

fail() { echo "previous-release.sh: $*" >&2; exit 1; }

mapfile -t commits < <(sed -nE 's/^\| [0-9.]+ \| ([0-9a-f]{7,}).*/\1/p' "$project/CHANGELOG.md")
((${#commits[@]} >= 2)) || fail "the table of CHANGELOG.md does not list two released commits"
previous=$("$project/tests/checks/released-binary.sh" "${commits[0]}")
older=$("$project/tests/checks/released-binary.sh" "${commits[1]}")
echo "upgrading from ${commits[0]}"
"$project/tests/checks/upgrade-check.sh" "$previous" "$new" --standby
PRKDB_OLD=$previous "$project/tests/kafka/run.sh" "$new" upgrade.py
"$project/tests/checks/old_release_check.py" "$older" "$previous" "$new"
"$project/tests/checks/upgrades_check.py" "$previous" "$new"
