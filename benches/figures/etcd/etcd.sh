#!/usr/bin/env bash
# Builds etcd from its Go modules, runs one member or three on loopback, and loads them. Needs Go 1.26.
# usage: etcd.sh build                    build the server and the load generator, once
#        etcd.sh start [1|3]              start so many members with empty data
#        etcd.sh load put|get [OPTION...] run a load; -help lists the options
#        etcd.sh endpoints                print the members' addresses
#        etcd.sh stop                     stop the members and remove their data
# ETCD_WORK is the directory for programs and data [default: etcd-baseline in the temporary directory].
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
work=${ETCD_WORK:-${TMPDIR:-/tmp}/etcd-baseline}
# etcd takes every variable that begins with ETCD_ for an option.
unset ETCD_WORK
run=$work/run

fail() { echo "etcd.sh: $*" >&2; exit 1; }

# Prints the members' process ids. An id counts only while its command line names our data.
pids() {
  local pid
  for pid in $(cat "$run/pids" 2> /dev/null); do
    if grep -qsF -- "$run/" "/proc/$pid/cmdline"; then echo "$pid"; fi
  done
}

endpoints() {
  [ -n "$(pids)" ] || fail "no member runs in $work: run etcd.sh start"
  cat "$run/endpoints"
}

load() {
  local members
  members=$(endpoints)
  "$work/bin/etcdload" "$1" -endpoints "$members" "${@:2}"
}

start() {
  local count=$1 free cluster= member
  [[ $count == [13] ]] || fail "start $count: start 1 member or 3"
  [ -x "$work/bin/etcd" ] || fail "there is no $work/bin/etcd: run etcd.sh build"
  [ -z "$(pids)" ] || fail "members run in $work already: run etcd.sh stop"
  rm -rf "$run"
  mkdir -p "$run"
  # The addresses for clients, then those for peers.
  read -ra free < <(PYTHONPATH=$here/../../../scripts python3 -B -c "from lib.nodes import *; print(*free_addresses(2 * $count))")
  (IFS=,; echo "${free[*]:0:count}") > "$run/endpoints"
  for ((member = 0; member < count; member++)); do cluster+=${cluster:+,}m$member=http://${free[count + member]}; done
  for ((member = 0; member < count; member++)); do
    local client=http://${free[member]} peer=http://${free[count + member]}
    setsid "$work/bin/etcd" --name "m$member" --data-dir "$run/m$member" --initial-cluster "$cluster" \
      --listen-client-urls "$client" --advertise-client-urls "$client" \
      --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" \
      --quota-backend-bytes $((8 << 30)) --log-level warn > "$run/m$member.log" 2>&1 < /dev/null &
    echo $! >> "$run/pids"
  done
  "$work/bin/etcdload" wait -endpoints "$(< "$run/endpoints")" || { tail "$run"/*.log >&2; stop; fail "etcd did not start"; }
}

stop() {
  local limit=$((SECONDS + 30))
  pids | xargs -r kill -TERM
  while [ -n "$(pids)" ]; do
    ((SECONDS < limit)) || pids | xargs -r kill -KILL
    sleep 0.1
  done
  rm -rf "$run"
}

case ${1:-} in
  build)
    go build -C "$here" -o "$work/bin/etcdload" .
    go build -C "$here" -o "$work/bin/etcd" go.etcd.io/etcd/server/v3
    ;;
  start) start "${2:-1}" ;;
  load) load "${2:?load takes put or get}" "${@:3}" ;;
  endpoints | stop) "$1" ;;
  *) sed -n '2,/^set/{/^set/d;s/^# //;p}' "$0" >&2; exit 2 ;;
esac
