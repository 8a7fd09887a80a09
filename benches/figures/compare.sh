#!/usr/bin/env bash
# Repeats the comparisons of the README: streams beside Apache Kafka, and keys beside etcd. It fetches and starts both.
# usage: compare.sh [PRKDB-BINARY [ROUNDS]]     default: target/dist/prkdb 3
# Needs a quiet machine with 10 GB of free disk, a JDK with Maven, Go, a C compiler, and librdkafka with its headers.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
binary=$(realpath -m "${1:-$here/../../target/dist/prkdb}")
rounds=${2:-3}
[ -x "$binary" ] || { echo "there is no $binary: run cargo build --profile dist" >&2; exit 2; }
kafka=$here/kafka etcd=$here/etcd/etcd.sh

"$etcd" build
# All servers write to the disk of the temporary directory.
cd "${TMPDIR:-/tmp}"
trap '"$kafka/kafka.sh" stop --wipe; "$etcd" stop' EXIT
"$here/stream-figures.py" "$binary" --rounds "$rounds" --bytes 1500000000 --kafka-dir "$kafka"
echo
"$etcd" start
"$here/figures.py" "$binary" --rounds "$rounds" --seconds 2 --peer etcd \
  --peer-load "'$etcd' load {op} -clients {clients} -duration {seconds}s"
