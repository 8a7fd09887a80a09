#!/usr/bin/env bash
# Lints the Helm chart, installs it into a real API server, and scales and restarts its pods under load. Needs root.
# Everything runs in namespaces of its own: no other cluster can be reached, and no process or mount outlives the check.
# usage: chart-check.sh PRKDB-BINARY
set -euo pipefail
binary=$(realpath "${1:?usage: chart-check.sh PRKDB-BINARY}")
source "$(dirname "$0")/install.sh"
need bucket
need chart
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
unshare --net --mount --pid --kill-child --mount-proc python3 -B -u "$project/tests/checks/chart_check.py" "$binary" "$work"
