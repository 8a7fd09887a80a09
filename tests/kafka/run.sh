#!/usr/bin/env bash
# Runs unmodified Kafka clients against nodes of its own. Needs Python, Node.js, Go, and a JDK with Maven; installs the
# clients with tests/checks/install.sh.
# usage: run.sh PRKDB-BINARY [PYTEST-OPTION...]
set -euo pipefail
PRKDB=$(realpath "$1")
shift
cd "$(dirname "$0")"
source ../checks/install.sh
need kafka
clients=$tools

# Maven has the classes of Kafka's tools, and not their scripts.
for tool in topics=TopicCommand console-producer=ConsoleProducer console-consumer=consumer.ConsoleConsumer \
  consumer-groups=consumer.group.ConsumerGroupCommand acls=AclCommand metadata-quorum=MetadataQuorumCommand; do
  printf '#!/bin/sh\nexec java org.apache.kafka.tools.%s "$@"\n' "${tool#*=}" >"$clients/bin/kafka-${tool%=*}"
  chmod +x "$clients/bin/kafka-${tool%=*}"
done

export PRKDB CLASSPATH="$clients/jars/*" MIRROR_JARS="$clients/mirror/*" BROKER_JARS="$clients/broker/*" NODE_PATH="$clients/node_modules"
# RocksDB and the compression codecs load native libraries, and Java warns about that unless it is allowed.
export JDK_JAVA_OPTIONS='-Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 --enable-native-access=ALL-UNNAMED' PYTHONDONTWRITEBYTECODE=1
exec pytest -q -p no:cacheprovider -o tmp_path_retention_policy=none --tb=short "$@"
