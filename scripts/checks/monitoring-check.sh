#!/usr/bin/env bash
# Checks the files of docker/ and `prkdb top`, with a real Prometheus on three nodes under load. Needs no Docker.
# usage: monitoring-check.sh PRKDB-BINARY
set -euo pipefail
binary=$(realpath "${1:?usage: monitoring-check.sh PRKDB-BINARY}")
cd "$(dirname "$0")/.."

scripts/debian-install.sh prometheus
tools=$(mktemp -d)
trap 'rm -rf "$tools"' EXIT
compose=(docker compose)
if ! docker compose version > /dev/null 2>&1; then
  micromamba create --quiet --yes --prefix "$tools/env" --channel conda-forge docker-compose=5.5
  compose=("$(find "$tools/env" -name docker-compose -executable -not -type d -print -quit)")
fi
"${compose[@]}" -f docker/docker-compose.yml --profile node config > "$tools/compose.yml"
grep -o 'source: /.*' "$tools/compose.yml" | while read -r _ path; do
  [ -e "$path" ] || { echo "FAILED: the compose file mounts $path, which is missing" >&2; exit 1; }
done

promtool check config docker/prometheus.yml
promtool test rules docker/alerts.test.yml
diff <(sed -n 's/.*- alert: //p' docker/alerts.yml) <(sed -n 's/.*- alertname: //p' docker/alerts.test.yml)
docker/dashboards.py --check
python3 -B scripts/monitoring_check.py "$binary"
