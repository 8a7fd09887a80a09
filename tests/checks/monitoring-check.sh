#!/usr/bin/env bash
# Checks the files of docker/ and `prkdb top`, with a real Prometheus on three nodes under load. Needs no Docker.
# usage: monitoring-check.sh PRKDB-BINARY
set -euo pipefail
binary=$(realpath "${1:?usage: monitoring-check.sh PRKDB-BINARY}")
cd "$(dirname "$0")/../.."
source tests/checks/install.sh
need monitoring

compose=(docker compose)
docker compose version > /dev/null 2>&1 || compose=(docker-compose)
composed=$("${compose[@]}" -f docker/docker-compose.yml --profile node config)
grep -o 'source: /.*' <<< "$composed" | while read -r _ path; do
  [ -e "$path" ] || { echo "FAILED: the compose file mounts $path, which is missing" >&2; exit 1; }
done

promtool check config docker/prometheus.yml
promtool test rules docker/alerts.test.yml
diff <(sed -n 's/.*- alert: //p' docker/alerts.yml | sort) <(sed -n 's/.*- alertname: //p' docker/alerts.test.yml | sort -u)
docker/dashboards.py --check
python3 -B tests/checks/monitoring_check.py "$binary"
