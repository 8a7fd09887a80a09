#!/usr/bin/env bash
# Repeats the comparisons of the README: librdkafka against PrkDB and Apache Kafka, and three nodes beside three members of
# etcd. It fetches and starts both peers.
# usage: compare.sh [PRKDB-BINARY [RECORDS [SECONDS]]]     default: target/dist/prkdb 3000000 60
# Needs a quiet machine, a JDK with Maven, Go, a C compiler, and librdkafka with its headers (Debian: librdkafka-dev).
# CLIENT_PRELOAD names a memory allocator for the Kafka client.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
binary=$(realpath -m "${1:-$here/../../target/dist/prkdb}")
[ -x "$binary" ] || { echo "there is no $binary: run cargo build --profile dist" >&2; exit 2; }
kafka=$here/kafka/kafka.sh
work=$(mktemp -d)
node=
stop() {
  [ -z "$node" ] || { kill "$node" && wait "$node"; } || true
  node=
  "$kafka" stop --wipe
}
trap 'stop; rm -rf "$work"' EXIT
export KAFKA_WORK=$work/kafka

cc -O2 -o "$work/rk" "$here/kafka/rk.c" -lrdkafka
"$kafka" fetch
"$here/etcd/etcd.sh" build

KAFKA_SERVER_PROPS=log.flush.interval.messages=1 "$kafka" start >&2
eval "$("$kafka" env)"
exec {output}< <(exec "$binary" serve --listen 127.0.0.1:0 --http none --kafka 127.0.0.1:0 --data-dir "$work/data" --log-level error)
node=$!
read -r ready <&"$output" || { echo "the node did not start: its error is above" >&2; exit 1; }
address=${ready##* kafka=}
# Without these settings, glibc returns the client's memory to the kernel all the time.
MALLOC_TRIM_THRESHOLD_=2000000000 MALLOC_TOP_PAD_=67108864 LD_PRELOAD=${CLIENT_PRELOAD:-} "$here/kafka_figures.py" \
  "$work/rk" 3 "${2:-3000000}" "PrkDB,${address%% *},$node" "Kafka,$KAFKA_BOOTSTRAP,$KAFKA_PIDS"
stop

echo
"$here/cluster_figures.py" "$binary" --duration "${3:-60}" --etcd "$here/etcd"
