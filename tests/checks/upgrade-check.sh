#!/usr/bin/env bash
# Installs the Kafka and gRPC clients that upgrade_check.py needs, and runs it.
# usage: upgrade-check.sh OLD-BINARY NEW-BINARY [OPTION...]     --help lists the options
set -euo pipefail
source "$(dirname "$0")/install.sh"
need upgrade
exec python3 -B -u "$project/tests/checks/upgrade_check.py" "$@"
