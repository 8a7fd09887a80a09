#!/usr/bin/env bash
# Checks the HTTP API and the console: requests, schemathesis, and the pages in Chromium.
# Needs Node.js 26 and Python 3.15; install.sh installs the rest.
# usage: http-check.sh PRKDB-BINARY
set -euo pipefail
PRKDB_BIN=$(realpath "${1:?usage: http-check.sh PRKDB-BINARY}")
cd "$(dirname "$0")/../.."
source tests/checks/install.sh
need http
CHROMIUM=$(command -v chromium)
export PRKDB_BIN CHROMIUM

node --test --test-concurrency 1 --test-timeout 600000 --test-reporter spec tests/http/api.test.mjs tests/console/*.test.js
