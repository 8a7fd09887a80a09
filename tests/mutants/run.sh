#!/usr/bin/env bash
# Injects small bugs into the changed lines of the product, and reports those that no test catches. Needs unshare and ip.
# usage: tests/mutants/run.sh BASE [PATH...] [OPTION...]     --help lists the options
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/checks/install.sh
need python
exec python3 -B tests/mutants/mutants.py "$@"
