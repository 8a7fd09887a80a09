#!/usr/bin/env bash
# Lints the Python programs and checks their types. Those named here are older and have no types.
# usage: python-check.sh
set -euo pipefail
cd "$(dirname "$0")/.."
older='batches-check|cleaning-figures|cluster_figures|figures|flights-check|power-cuts|prkdb_log|programs-check'
older="$older|replace_check|startup-figures|stream-check|stream-figures"
tools=$(mktemp -d)
trap 'rm -rf "$tools"' EXIT
python3 -m venv "$tools/venv"
"$tools/venv/bin/pip" install -q --disable-pip-version-check ruff==0.17.* mypy==2.5.*
mapfile -t files < <(git ls-files --cached --others --exclude-standard '*.py' | grep -Ev "^scripts/($older)\.py$|^tests/(http|kafka)/")
"$tools/venv/bin/ruff" check --no-cache --line-length 130 --select E,F,I,B,UP,ANN,D1 --ignore D107 "${files[@]}"
"$tools/venv/bin/ruff" format --no-cache --line-length 130 --check "${files[@]}"
"$tools/venv/bin/mypy" --strict --cache-dir=/dev/null "${files[@]}"
