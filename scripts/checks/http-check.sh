#!/usr/bin/env bash
# Checks the HTTP API and the console: types, lints, requests, schemathesis, and the pages in Chromium.
# Needs Node.js 20 and Python 3; installs Chromium and zstd with apt-get if they are missing.
# usage: http-check.sh PRKDB-BINARY
set -euo pipefail
PRKDB_BIN=$(realpath "${1:?usage: http-check.sh PRKDB-BINARY}")
cd "$(dirname "$0")/.."
if ! command -v chromium >/dev/null || ! command -v zstd >/dev/null; then
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends chromium fonts-dejavu-core zstd >/dev/null
fi
CHROMIUM=$(command -v chromium)
tools=${XDG_CACHE_HOME:-$HOME/.cache}/prkdb-ci/http
[ -x "$tools/bin/pip" ] || python3 -m venv "$tools"
"$tools/bin/pip" install -q --disable-pip-version-check 'schemathesis==4.32.*'
npm ci --prefix tests/console --no-audit --no-fund --loglevel error
export PRKDB_BIN CHROMIUM PATH="$tools/bin:$PWD/tests/console/node_modules/.bin:$PATH"

tsc --project tests/console
eslint --config tests/console/eslint.config.js src/http/console
node --test --test-concurrency 1 --test-timeout 600000 --test-reporter spec tests/http/api.test.mjs tests/console/console.test.js
