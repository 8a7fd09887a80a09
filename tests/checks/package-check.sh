#!/usr/bin/env bash
# Tries the Debian package and the last stage of the Dockerfile in a minimal Debian of their own. Needs root, and no Docker.
# usage: package-check.sh PRKDB-BINARY
set -euo pipefail
binary=$(realpath "${1:?usage: package-check.sh PRKDB-BINARY}")
cd "$(dirname "$0")/../.."
fail() { echo "FAILED: $*" >&2; exit 1; }

if [ $# = 1 ]; then
  source tests/checks/install.sh
  need packages
  work=$(mktemp -d)
  trap 'rm -rf --one-file-system "$work"' EXIT
  hadolint docker/Dockerfile
  cp -a "$tools/root" "$work/root"
  packaging/release.sh "$work" "$binary"
  (cd "$work" && sha256sum --check --quiet SHA256SUMS && tar xzOf prkdb-*.tar.gz --wildcards '*/prkdb' | cmp - "$binary")
  mv "$work"/prkdb_*.deb "$work/root/1.deb"
  mv "$(packaging/build-deb.sh "$binary" "$work" 2)" "$work/root/2.deb"
  lintian --allow-root --fail-on error "$work/root/1.deb"
  # The rest has its own mounts, processes and network, where the default ports are free.
  unshare --mount --net --pid --fork --kill-child tests/checks/package-check.sh "$binary" "$work"
  exit
fi

work=$2 root=$2/root
ip link set lo up
mount --bind "$root" "$root"
mount -t proc proc "$root/proc"
clean=(env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin)
inside() { "${clean[@]}" chroot "$root" "$@"; }

start() {
  local deadline=$((SECONDS + 300))
  "$@" > "$work/log" 2>&1 &
  node=$!
  until inside prkdb health --wait 2s > /dev/null 2>&1; do
    if ! kill -0 $node || ((SECONDS > deadline)); then fail "the node is not ready: $(tail "$work/log")"; fi
  done
}

stop() {
  kill -TERM $node
  wait $node || fail "the node ended with $?: $(tail "$work/log")"
}

check_package() {
  local unit=$root/lib/systemd/system/prkdb.service serve service
  inside dpkg --install /1.deb
  [ -z "$(find "$root/etc/systemd" -name prkdb.service)$(ls "$root/var/lib/prkdb")" ] || fail "the service was enabled or started"
  inside prkdb demo > "$work/log" 2>&1 || fail "the demo failed: $(tail "$work/log")"
  systemd-analyze verify --man=no --recursive-errors=no --root="$root" prkdb.service prkdb-backup.{service,timer}
  for service in "$unit" "${unit%.service}-backup.service"; do
    systemd-analyze security --offline=true --threshold=30 "$service" | tail -n 1
  done
  read -ra serve < <(sed -n 's/^ExecStart=//p' "$unit")
  start "${clean[@]}" chroot --userspec=prkdb:prkdb "$root" "${serve[@]}"
  inside prkdb put greeting hello

  echo '# edited' >> "$root/etc/prkdb/server.toml"
  inside dpkg --install /2.deb
  stop
  start "${clean[@]}" chroot --userspec=prkdb:prkdb "$root" "${serve[@]}"
  [ "$(inside prkdb get greeting)" = hello ] || fail "the upgrade lost a key"
  stop

  inside dpkg --remove prkdb
  grep -q edited "$root/etc/prkdb/server.toml" || fail "the edited configuration is lost"
  inside dpkg --purge prkdb
  [[ ! -e $root/etc/prkdb && ! -e $unit && -d $root/var/lib/prkdb/node ]] || fail "the purge left files, or removed data"
  inside userdel prkdb
  echo "package: installed, ran the demo, started, upgraded, removed and purged"
}

# Prints the arguments of an instruction in the last stage of the Dockerfile.
instruction() { sed -z 's/\\\n//g; s/.*\nFROM //' docker/Dockerfile | sed -n "s/^$1 //p" | tr -d '[]",'; }

check_image() {
  local environment command health run volume
  install "$binary" "$root$(instruction COPY | awk '/prkdb$/ { print $NF }')"
  inside sh -c "$(instruction RUN)"
  inside sh -c "prkdb auth init /cluster.key && $(sed -n 's/^\$ \(sudo chown .*\)/\1/p' docs/guide/install.md | sed 's/sudo //g')"
  volume=$root$(instruction VOLUME)
  mount --bind "$volume" "$volume"
  mount -o remount,bind,ro "$root"
  read -ra environment < <(instruction ENV | xargs)
  read -ra command <<< "$(instruction ENTRYPOINT) $(instruction CMD)"
  read -ra health < <(instruction 'HEALTHCHECK .*CMD')
  run=("${clean[@]}" "${environment[@]}" chroot --userspec="$(instruction USER)" "$root")

  ! timeout 60 "${run[@]}" "${command[@]}" 2> "$work/log" || fail "the node started without a key"
  grep -q allow-insecure "$work/log" || fail "the node does not say what is missing: $(< "$work/log")"
  start "${run[@]}" env PRKDB_ALLOW_INSECURE=true "${command[@]}"
  "${run[@]}" "${health[@]}"
  inside prkdb put greeting hello
  stop
  # With the key as the guide prepares it.
  clean+=(PRKDB_CLUSTER_KEY=/cluster.key)
  start "${run[@]}" env PRKDB_CLUSTER_KEY=/cluster.key "${command[@]}"
  "${run[@]}" env PRKDB_CLUSTER_KEY=/cluster.key "${health[@]}"
  stop
  echo "image: served as user $(stat -c %u "$volume/node") with a read-only root, and stopped on SIGTERM"
}

check_package
check_image
