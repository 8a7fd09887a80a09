#!/usr/bin/env bash
# Installs what power_cuts.py needs, and runs it.
# usage: power-cuts.sh PRKDB-BINARY [--cuts N] [--seed N] [--direct-writes]
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
source "$here/install.sh"
need root
exec python3 "$here/power_cuts.py" "$@"
