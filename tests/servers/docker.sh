#!/usr/bin/env bash
# Runs in a test machine. Starts Docker, and creates stand-ins for the base images of /share/source/docker/Dockerfile:
# a minimal Debian, and for the build stage a `cargo` that copies /share/prkdb.
set -euo pipefail
mkdir -p /etc/docker
# Docker would otherwise give containers a public name server.
echo '{"dns": ["127.0.0.1"]}' > /etc/docker/daemon.json
systemctl enable --now --quiet docker
tar -C /cache/slim -c . | docker import -c 'ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin' - debian:bookworm-slim
cd "$(mktemp -d)"
cp /share/prkdb /etc/ssl/certs/ca-certificates.crt .
printf '#!/bin/sh\ninstall -D /opt/prkdb target/dist/prkdb\n' | install /dev/stdin cargo
printf '%s\n' 'FROM debian:bookworm-slim' 'COPY prkdb /opt/' 'COPY cargo /usr/local/bin/' 'COPY ca-certificates.crt /etc/ssl/certs/' > Dockerfile
docker build -q -t "$(sed -n 's/^FROM \(rust:[^ ]*\).*/\1/p' /share/source/docker/Dockerfile)" .
rm -r "$PWD"
