#!/usr/bin/env bash
# Test machines that run a real systemd as process 1. Needs root.
# $SERVERS_CACHE is the directory of roots.sh, which a machine sees as /cache. $SERVERS is the directory of the machines' disks.
# Machine N is named dbN, and has the address 10.0.0.N on a bridge without a route to anywhere else. It sees $SERVERS/share as /share.
#   machine.sh up N                 boots it, with the disk of its last boot
#   machine.sh run N COMMAND...     runs a command in it as root; `runuser -l operator` gives an ordinary user who may use sudo
#   machine.sh reboot N | off N     shuts it down through systemd
#   machine.sh kill N               kills all of its processes at once; the page cache survives, so this is no power cut
#   machine.sh down                 kills all machines, and removes their disks and control groups
set -euo pipefail
self=$(realpath "$0") cache=${SERVERS_CACHE:?run roots.sh first} top=${SERVERS:?name a directory for the disks}
verb=${1:?see the top of this file} n=${2:-}
dir=$top/db$n
clean=(env -i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LANG=C.UTF-8)
# Without these, a machine cannot set the clock or load a module.
limited=(setpriv --bounding-set=-sys_time,-sys_module,-sys_rawio,-syslog,-wake_alarm,-audit_control,-audit_read)

# A file names a process by its ID and its start time, so a reused ID is never signalled.
started() { awk '$3 != "Z" { print $22 }' "/proc/$1/stat" 2> /dev/null; }
note() { echo "$1 $(started "$1")" > "$2"; }
alive() { local since; [ -s "$1" ] && read -r pid since < "$1" && [ "$(started "$pid")" = "$since" ]; }
gone() { for _ in {1..1200}; do alive "$1" || return 0; sleep 0.1; done; return 1; }
end() { if alive "$1"; then kill -KILL "$pid"; gone "$1"; fi; }
switch() { alive "$top/switch" && nsenter --target "$pid" --net "$@"; }

# Prints the mount point of each hierarchy of control groups, and the caller's group in it.
hierarchies() {
  local controllers group point
  while IFS=: read -r _ controllers group; do
    if [ -z "$controllers" ]; then point=$(findmnt -fnt cgroup2 -o TARGET) || continue
    else point=$(findmnt -fnt cgroup -O "$controllers" -o TARGET) || continue; fi
    echo "$point ${group%/}"
  done < /proc/self/cgroup
}

# Moves this shell into a child of the groups that the first `up` ran in, so their limits still apply.
enter() {
  local group file
  while read -r group; do
    for group in "$group" "$group/$1"; do
      [ -d "$group" ] && continue
      mkdir "$group"
      for file in cpuset.cpus cpuset.mems; do [ ! -e "$group/$file" ] || cat "$group/../$file" > "$group/$file"; done
    done
    echo $BASHPID > "$group/cgroup.procs"
  done < "$top/groups"
}

# A group gets the CPU share of one process. The machines have dozens, and Kubernetes restarts pods that starve.
raise_share() {
  local group
  while read -r group; do
    [ ! -e "$group/cpu.shares" ] || echo 16384 > "$group/cpu.shares"
    [ ! -e "$group/cpu.weight" ] || echo 1600 > "$group/cpu.weight"
  done < "$top/groups"
}

# The last processes of a machine can take a moment to leave their groups.
remove_groups() {
  local group
  while read -r group; do
    for _ in {1..300}; do [ -d "$group$1" ] && ! find "$group$1" -depth -type d -exec rmdir {} + 2> /dev/null && sleep 0.1 || break; done
    [ ! -d "$group$1" ] || { echo "$group$1 is still in use" >&2; return 1; }
  done < "$top/groups"
}

case $verb in
up)
  mkdir -p "$top/share" "$dir"/{upper,work,root,var}
  [ -s "$top/groups" ] || hierarchies | awk -v name="servers-$$" '{ print $1 $2 "/" name }' > "$top/groups"
  if ! alive "$top/switch"; then
    setsid unshare --net sleep infinity < /dev/null &> /dev/null &
    until [ "$(cat /proc/$!/comm)" = sleep ]; do sleep 0.02; done
    note $! "$top/switch"
    switch ip link add switch up type bridge
  fi
  ! alive "$dir/init" || { echo "db$n is running" >&2; exit 1; }
  remove_groups "/db$n"
  rm -f "$dir"/{init,wired}
  (enter "db$n" && raise_share && exec setsid unshare --mount --net --uts --ipc --cgroup --pid --fork "$self" boot "$n") < /dev/null &> "$dir/log" &
  until init=$(pgrep -P $! -f "boot $n"); do kill -0 $! || { cat "$dir/log" >&2; exit 1; }; sleep 0.02; done
  note "$init" "$dir/init"
  switch ip link del "db$n" 2> /dev/null || true
  switch ip link add "db$n" up master switch type veth peer name eth0 netns "$init"
  touch "$dir/wired"
  until [ -S "/proc/$init/root/run/systemd/private" ] && [ "$(cat "/proc/$init/comm")" = systemd ]; do
    alive "$dir/init" || { cat "$dir/log" >&2; exit 1; }
    sleep 0.1
  done
  # A unit can wait for another machine, so this does not wait for the end of the boot.
  "$self" run "$n" timeout 60 sh -c 'until systemctl -q is-active dbus systemd-user-sessions; do sleep 0.1; done'
  ;;
boot)
  root=$dir/root
  until [ -e "$dir/wired" ]; do sleep 0.02; done
  ip link set lo up && ip address add "10.0.0.$n/24" dev eth0 && ip link set eth0 up
  mount -t overlay overlay -o "lowerdir=$cache/system,upperdir=$dir/upper,workdir=$dir/work" "$root"
  # Containers need a plain file system below their own overlays, and a node should have one too.
  [ -d "$dir/var/lib" ] || cp -a "$cache/system/var/." "$dir/var"
  mount --bind "$dir/var" "$root/var"
  mkdir -p "$root"/{share,cache} && mount --bind "$top/share" "$root/share" && mount --bind -o ro "$cache" "$root/cache"
  echo "db$n" | tee "$root/etc/hostname" > /proc/sys/kernel/hostname
  [ -s "$root/etc/hosts" ] && grep -q db1 "$root/etc/hosts" || { echo '127.0.0.1 localhost'; for i in {1..9}; do echo "10.0.0.$i db$i"; done; } > "$root/etc/hosts"
  # The kernel's settings are read-only, except for those of the machine's own network.
  mount -t proc proc "$root/proc"
  mount --bind -o ro "$root/proc/sys" "$root/proc/sys"
  mount --bind -o ro "$root/proc/sysrq-trigger" "$root/proc/sysrq-trigger" 2> /dev/null || true
  mount --bind /proc/sys/net "$root/proc/sys/net"
  cat /proc/sys/kernel/random/uuid > "$dir/boot_id" && mount --bind -o ro "$dir/boot_id" "$root/proc/sys/kernel/random/boot_id"
  mount -t sysfs -o ro sysfs "$root/sys"
  [ "$(stat -fc %T /sys/fs/cgroup)" = cgroup2fs ] || mount -t tmpfs -o mode=755 tmpfs "$root/sys/fs/cgroup"
  findmnt -rnt cgroup,cgroup2 -o TARGET,FSTYPE,FS-OPTIONS | grep ^/sys/fs/cgroup | while read -r point type options; do
    mkdir -p "$root$point" && mount -t "$type" -o "$options" cgroup "$root$point"
  done
  mount -t tmpfs -o mode=755 tmpfs "$root/dev"
  cp -a /dev/{null,zero,full,random,urandom,tty} "$root/dev"
  mkdir "$root"/dev/{pts,shm} && mount -t devpts -o newinstance,ptmxmode=666,gid=5 devpts "$root/dev/pts" && ln -s pts/ptmx "$root/dev/ptmx"
  cd "$root" && pivot_root . mnt && hash -r && umount --lazy /mnt && mount --make-rshared /
  exec "${clean[@]}" container=other "${limited[@]}" /lib/systemd/systemd
  ;;
run)
  alive "$dir/init" || { echo "db$n is not running" >&2; exit 1; }
  init=$pid
  enter shell
  exec nsenter --target "$init" --all --root --wd "${clean[@]}" "${limited[@]}" "${@:3}"
  ;;
off) if alive "$dir/init"; then kill -s RTMIN+4 "$pid" && gone "$dir/init"; fi ;;
reboot) "$self" off "$n" && "$self" up "$n" ;;
kill) end "$dir/init" ;;
down)
  for file in "$top"/db*/init "$top/switch"; do end "$file"; done
  [ ! -s "$top/groups" ] || remove_groups ""
  rm -rf --one-file-system "$top"/{db[0-9]*,groups,switch}
  ;;
*) echo "unknown command $verb" >&2; exit 2 ;;
esac
