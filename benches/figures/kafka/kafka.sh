#!/usr/bin/env bash
# Runs one Apache Kafka broker on loopback, to compare with. Needs a JDK 17 or newer, and Maven for `fetch`.
# usage: kafka.sh fetch            download the jars, once
#        kafka.sh start            format the storage if there is none, start, and wait until the broker is ready
#        kafka.sh stop [--wipe]    stop the broker; --wipe removes its data too
#        kafka.sh env              print KAFKA_BOOTSTRAP and KAFKA_PIDS as shell assignments
#        kafka.sh topic create NAME PARTITIONS REPLICAS [CONFIG=VALUE...]
#        kafka.sh topic delete NAME
# KAFKA_WORK is the directory for jars and data [default: kafka-baseline in the temporary directory].
# KAFKA_SERVER_PROPS has more lines for server.properties, which are read when the storage is formatted.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
work=${KAFKA_WORK:-${TMPDIR:-/tmp}/kafka-baseline}
broker=$work/broker
properties=$broker/server.properties
export CLASSPATH="$work/libs/*"
# The options of Kafka's own start script, with a heap of 2 GiB.
JVM=(-server -Xms2g -Xmx2g -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35
  -XX:+ExplicitGCInvokesConcurrent -Djava.awt.headless=true -Dorg.apache.logging.log4j.level=INFO)

fail() { echo "kafka.sh: $*" >&2; exit 1; }

# Prints the broker's process id. An id counts only while its command line names our configuration.
pid() {
  local pid
  pid=$(cat "$broker/pid" 2> /dev/null) && grep -qsF -- "$properties" "/proc/$pid/cmdline" && echo "$pid"
}

bootstrap() {
  pid > /dev/null || fail "no broker runs in $work: run kafka.sh start"
  sed -n 's|^advertised.listeners=PLAINTEXT://||p' "$properties"
}

format() {
  local client controller
  read -r client controller < <(PYTHONPATH=$here/../../../scripts python3 -B -c 'from lib.nodes import *; print(*free_addresses(2))')
  mkdir -p "$broker"
  cat > "$properties" << END
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@$controller
listeners=PLAINTEXT://$client,CONTROLLER://$controller
advertised.listeners=PLAINTEXT://$client
controller.listener.names=CONTROLLER
log.dirs=$broker/data
offsets.topic.replication.factor=1
offsets.topic.num.partitions=4
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
${KAFKA_SERVER_PROPS:-}
END
  java kafka.tools.StorageTool format -t "$(head -c 16 /dev/urandom | base64 | tr '+/' AB | tr -d =)" -c "$properties" \
    > "$broker/log" 2>&1 || fail "cannot format $broker/data: $(tail "$broker/log")"
}

start() {
  [ -d "$work/libs" ] || fail "there are no jars in $work/libs: run kafka.sh fetch"
  ! pid > /dev/null || fail "a broker runs in $work already: run kafka.sh stop"
  [ -d "$broker/data" ] || format
  : > "$broker/log"
  setsid java "${JVM[@]}" kafka.Kafka "$properties" >> "$broker/log" 2>&1 < /dev/null &
  echo $! > "$broker/pid"
  until grep -q 'Kafka Server started' "$broker/log"; do
    if ! kill -0 $! 2> /dev/null || ((SECONDS > 120)); then
      stop
      fail "the broker did not start: $(tail -n 20 "$broker/log")"
    fi
    sleep 0.05
  done
  echo "Kafka is ready at $(bootstrap)"
}

stop() {
  local id limit=$((SECONDS + 60))
  if id=$(pid); then kill -TERM "$id"; fi
  while id=$(pid); do
    ((SECONDS < limit)) || kill -KILL "$id"
    sleep 0.1
  done
  [ "${1:-}" != --wipe ] || rm -rf "$broker"
}

case ${1:-} in
  fetch) mvn -q -B -f "$here/pom.xml" dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory="$work/libs" ;;
  start) start ;;
  stop) stop "${2:-}" ;;
  env)
    address=$(bootstrap)
    printf 'KAFKA_BOOTSTRAP=%s\nKAFKA_PIDS=%s\n' "$address" "$(pid)"
    ;;
  topic)
    address=$(bootstrap)
    java -Dorg.apache.logging.log4j.level=ERROR "$here/Topic.java" "$address" "${@:2}"
    ;;
  *) sed -n '2,/^set/{/^set/d;s/^# //;p}' "$0" >&2; exit 2 ;;
esac
