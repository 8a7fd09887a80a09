#!/usr/bin/env bash
# Lints the Python programs and checks their types. Tests need no types, and the older scripts named here are left out.
# usage: python-check.sh
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/checks/install.sh
need python
older='^tests/checks/(batches_check|power_cuts|prkdb_log|programs_check|stream_check)\.py$'
untyped='^tests/(http|kafka)/'
files() { git ls-files --cached --others --exclude-standard '*.py' | grep -Ev "$older"; }
mapfile -t typed < <(files | grep -Ev "$untyped")
mapfile -t tests < <(files | grep -E "$untyped")
version=$(< .python-version)
ruff=(--no-cache --target-version "py${version/./}" --line-length 130)
ruff check "${ruff[@]}" --select E,F,I,B,UP,ANN,D1 --ignore D107 "${typed[@]}"
ruff check "${ruff[@]}" --select E,F,I,B,UP "${tests[@]}"
ruff format "${ruff[@]}" --check "${typed[@]}" "${tests[@]}"
mypy --strict --python-version "$version" --cache-dir=/dev/null "${typed[@]}"
