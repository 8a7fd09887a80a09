#!/usr/bin/env bash
# Lints the files of a release, the Debian package, its units and the Dockerfile. The steps `systemd` and `image` run them.
# usage: package-check.sh PRKDB-BINARY
set -euo pipefail
binary=$(realpath "${1:?usage: package-check.sh PRKDB-BINARY}")
cd "$(dirname "$0")/../.."
source tests/checks/install.sh
need packages
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT

hadolint docker/Dockerfile
packaging/release.sh "$work" "$binary"
(cd "$work" && sha256sum --check --quiet SHA256SUMS && tar xzOf prkdb-*.tar.gz --wildcards '*/prkdb' | cmp - "$binary")
lintian --allow-root --fail-on error "$work"/prkdb_*.deb
for service in packaging/*.service; do
  systemd-analyze security --offline=true --threshold=30 "$service" | tail -n 1
done
