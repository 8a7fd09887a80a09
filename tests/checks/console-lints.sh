#!/usr/bin/env bash
# Checks the types and lints of the console. Needs Node.js 26; install.sh installs the rest.
# usage: console-lints.sh
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/checks/install.sh
need console
tsc --project tests/console
eslint --config tests/console/eslint.config.js src/http/console
