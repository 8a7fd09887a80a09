#!/usr/bin/env bash
# Runs the shell commands of the README and of the guides for one node.
# usage: guides-check.sh PRKDB-BINARY
set -euo pipefail
source "$(dirname "$0")/install.sh"
need guides
python3 -B "$project/tests/checks/undo_check.py" "${1:?usage: guides-check.sh PRKDB-BINARY}"
exec python3 -B "$project/tests/checks/guides_check.py" "$1"
