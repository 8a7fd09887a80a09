#!/usr/bin/env bash
# Runs unmodified Kafka clients against nodes of its own. Needs Python, Node.js, Go, and a JDK with Maven; installs the
# clients into the user's cache, and kcat with apt.
# usage: run.sh PRKDB-BINARY [PYTEST-OPTION...]
set -euo pipefail
PRKDB=$(realpath "$1")
shift
cd "$(dirname "$0")"
kafkajs=kafkajs@2.2.4
versions=$(cat clients/requirements.txt clients/pom.xml <(echo $kafkajs) | sha256sum | cut -c1-12)
clients=${XDG_CACHE_HOME:-$HOME/.cache}/prkdb-ci/kafka-$versions

if [ ! -e "$clients/installed" ]; then
  python3 -m venv --clear "$clients"
  "$clients/bin/pip" install -q --disable-pip-version-check -r clients/requirements.txt
  npm install --prefix "$clients" --silent --no-audit --no-fund --ignore-scripts $kafkajs
  mvn -q -B -f clients/pom.xml dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory="$clients/jars"
  touch "$clients/installed"
fi
command -v kcat >/dev/null || ../../scripts/debian-install.sh kcat
go build -C clients -o "$clients/bin/franz-worker" worker.go

# Maven has the classes of Kafka's tools, and not their scripts.
for tool in topics=TopicCommand console-producer=ConsoleProducer console-consumer=consumer.ConsoleConsumer \
  consumer-groups=consumer.group.ConsumerGroupCommand; do
  printf '#!/bin/sh\nexec java org.apache.kafka.tools.%s "$@"\n' "${tool#*=}" >"$clients/bin/kafka-${tool%=*}"
  chmod +x "$clients/bin/kafka-${tool%=*}"
done

export PRKDB PATH="$clients/bin:$PATH" CLASSPATH="$clients/jars/*" NODE_PATH="$clients/node_modules"
export JDK_JAVA_OPTIONS='-Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1' PYTHONDONTWRITEBYTECODE=1
exec pytest -q -p no:cacheprovider -o tmp_path_retention_policy=none --tb=short "$@"
