#!/usr/bin/env bash
# Builds two root file systems for machine.sh: `slim`, a minimal Debian, and `system`, which adds systemd, Docker and containerd.
# Both have the suite of this machine, whose C library the binary needs. tests/checks/install.sh runs it once.
# usage: roots.sh EMPTY-DIRECTORY
set -euo pipefail
cache=${1:?usage: roots.sh EMPTY-DIRECTORY}
packages=(systemd systemd-sysv dbus procps iproute2 sudo curl ca-certificates jq openssl openssh-server rsync
  docker.io containerd containernetworking-plugins iptables dnsmasq-base)
suite=$(. /etc/os-release && echo "$VERSION_CODENAME")
mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' "Release: $suite" | grep '/debian/$' | sed -n 1p)
cd "$cache"
trap 'tail log >&2' ERR
unshare --mount debootstrap --variant=minbase "$suite" slim "$mirror" > log 2>&1
rm -rf slim/var/cache/apt/archives/*.deb slim/var/lib/apt/lists/* slim/usr/share/{doc,info,locale,man}/*
cp -a slim system
printf '#!/bin/sh\nexit 101\n' | install /dev/stdin system/usr/sbin/policy-rc.d
unshare --mount --pid --fork --mount-proc=system/proc chroot system bash -ec "
  export DEBIAN_FRONTEND=noninteractive
  apt-get update
  apt-get install -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io ${packages[*]}
  apt-get clean
  systemctl disable docker.service docker.socket containerd.service ssh.service
  # These would change the kernel, which the machines share with their host, or need a network or a terminal.
  systemctl mask systemd-sysctl systemd-binfmt systemd-modules-load systemd-pstore systemd-random-seed modprobe@.service \
    proc-sys-fs-binfmt_misc.automount sys-kernel-{debug,tracing,config}.mount dev-hugepages.mount sys-fs-fuse-connections.mount \
    getty.target console-getty apt-daily.timer apt-daily-upgrade.timer fstrim.timer e2scrub_all.timer e2scrub_reap
  useradd --create-home --shell /bin/bash operator --gid users
  echo 'operator ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/operator" >> log 2>&1
rm -rf system/usr/sbin/policy-rc.d system/var/lib/apt/lists/* system/var/lib/dbus/machine-id
for root in slim system; do : > $root/etc/resolv.conf; : > $root/etc/apt/sources.list; done
: > system/etc/machine-id
