#!/usr/bin/env bash
# Runs PostgreSQL or MariaDB for tests: on a free port of loopback, with its data in DIR.
#
#   servers.sh start DIR postgres|mysql   starts the server and prints its URL
#   servers.sh crash DIR postgres|mysql   kills all its processes and starts it again
#   servers.sh stop DIR postgres|mysql    stops it
#
# The servers do not sync: commits survive a kill, but not a power cut.
set -euo pipefail

[[ $# = 3 && $1 =~ ^(start|crash|stop)$ && $3 =~ ^(postgres|mysql)$ ]] || { sed -n '2,8s/^# \?//p' "$0" >&2; exit 2; }
verb=$1 server=$3
mkdir -p "$2/$server"
cd "$2/$server"
PATH=$PATH:/usr/sbin
for bin in /usr/lib/postgresql/*/bin; do PATH=$bin:$PATH; done
[ -s port ] || python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])' > port
port=$(< port)

launch_postgres() {
  local as=()
  # PostgreSQL refuses to run as root.
  if [ "$(id -u)" = 0 ]; then
    chown postgres .
    as=(setpriv --reuid postgres --regid postgres --clear-groups)
  fi
  # A locale that does not order by bytes, as on most servers.
  [ -d data ] || "${as[@]}" initdb -D data -U prk -A trust -E UTF8 --locale=C.UTF-8 \
    --locale-provider=icu --icu-locale=en-US --no-sync
  # A killed server that is not reaped yet would count as running.
  rm -f data/postmaster.pid
  exec "${as[@]}" postgres -D data -p "$port" -h 127.0.0.1 -k '' -F -N 300
}

launch_mysql() {
  local common=(--no-defaults --user="$(id -un)" --datadir="$PWD/data" --innodb-flush-log-at-trx-commit=2)
  [ -d data ] || mariadb-install-db "${common[@]}" --skip-test-db --auth-root-authentication-method=normal
  echo "GRANT ALL ON *.* TO 'prk'@'127.0.0.1' IDENTIFIED BY 'prk';" > init.sql
  exec mariadbd "${common[@]}" --socket=socket --port="$port" --bind-address=127.0.0.1 \
    --init-file="$PWD/init.sql" --max-connections=300 --skip-log-bin --skip-name-resolve
}

ready_postgres() { pg_isready -h 127.0.0.1 -p "$port" -U prk -d postgres; }
ready_mysql() { mariadb --no-defaults -u prk -pprk -h 127.0.0.1 -P "$port" -e 'DO 1'; }
is_running() { [[ $(ps -o state= -p "$*") =~ [^Z[:space:]] ]]; }

start() {
  "launch_$server" >> log 2>&1 < /dev/null &
  echo $! > pid
  until "ready_$server" > /dev/null 2>&1; do
    if ! is_running "$(< pid)" || ((SECONDS > 180)); then
      { echo "$server did not start (Debian's packages: postgresql, mariadb-server)"; tail log; } >&2
      exit 1
    fi
    sleep 0.1
  done
  echo "$server://prk:prk@127.0.0.1:$port/$server"
}

# Sends a signal to the server and its children, and waits for their end.
end() {
  [ -s pid ] || return 0
  local pids
  # While it is stopped, the server starts no other child.
  kill -STOP "$(< pid)" 2> /dev/null || true
  mapfile -t pids < <(cat pid; pgrep -P "$(< pid)")
  kill "-$1" "${pids[@]}" 2> /dev/null || true
  kill -CONT "${pids[0]}" 2> /dev/null || true
  while is_running "${pids[@]}"; do sleep 0.05; done
  rm pid
}

case $verb in
  start) start ;;
  crash) end KILL; start ;;
  stop) end QUIT ;;
esac
