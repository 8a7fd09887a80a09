#!/usr/bin/env bash
# Runs a server for tests: on a free port of loopback, with its data in DIR.
#
#   servers.sh start DIR SERVER   starts the server unless it runs, and prints its URL
#   servers.sh crash DIR SERVER   kills all its processes and starts it again
#   servers.sh stop DIR SERVER    stops it
#
# SERVER is postgres, mysql (MariaDB), or pgbouncer, which pools the transactions of a running postgres.
# The servers do not sync: commits survive a kill, but not a power cut.
# Their certificates are for localhost, from the authority DIR/SERVER/ca.crt.
set -euo pipefail

[[ $# = 3 && $1 =~ ^(start|crash|stop)$ && $3 =~ ^(postgres|mysql|pgbouncer)$ ]] || { sed -n '2,10s/^# \?//p' "$0" >&2; exit 2; }
verb=$1 server=$3
mkdir -p "$2/$server"
cd "$2/$server"
PATH=$PATH:/usr/sbin
for bin in /usr/lib/postgresql/*/bin; do PATH=$bin:$PATH; done
[ -s port ] || python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])' > port
port=$(< port)

as=()
# PostgreSQL and PgBouncer refuse to run as root.
leave_root() {
  [ "$(id -u)" = 0 ] || return 0
  chown postgres . ./*
  as=(setpriv --reuid postgres --regid postgres --clear-groups)
}

make_certificate() {
  [ ! -s server.crt ] || return 0
  local new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
  "${new[@]}" -subj /CN=tests -keyout ca.key -out ca.crt
  "${new[@]}" -subj /CN=localhost -keyout server.key -out server.crt -CA ca.crt -CAkey ca.key \
    -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost
}

launch_postgres() {
  make_certificate
  leave_root
  # A locale that does not order by bytes, as on most servers.
  [ -d data ] || "${as[@]}" initdb -D data -U prk -A trust -E UTF8 --locale=C.UTF-8 \
    --locale-provider=icu --icu-locale=en-US --no-sync
  # A killed server that is not reaped yet would count as running.
  rm -f data/postmaster.pid
  exec "${as[@]}" postgres -D data -p "$port" -h 127.0.0.1 -k '' -F -N 300 \
    -c ssl=on -c ssl_cert_file="$PWD/server.crt" -c ssl_key_file="$PWD/server.key"
}

launch_pgbouncer() {
  echo '"prk" ""' > users
  cat > pgbouncer.ini <<END
[databases]
* = host=127.0.0.1 port=$(< ../postgres/port)
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = $port
unix_socket_dir =
auth_type = trust
auth_file = users
pool_mode = transaction
max_client_conn = 300
END
  leave_root
  exec "${as[@]}" pgbouncer pgbouncer.ini
}

launch_mysql() {
  local common=(--no-defaults --user="$(id -un)" --datadir="$PWD/data" --innodb-flush-log-at-trx-commit=2)
  [ -d data ] || mariadb-install-db "${common[@]}" --skip-test-db --auth-root-authentication-method=normal
  echo "GRANT ALL ON *.* TO 'prk'@'127.0.0.1' IDENTIFIED BY 'prk' WITH GRANT OPTION;" > init.sql
  make_certificate
  exec mariadbd "${common[@]}" --socket=socket --port="$port" --bind-address=127.0.0.1 \
    --init-file="$PWD/init.sql" --max-connections=300 --skip-log-bin --skip-name-resolve \
    --ssl-cert="$PWD/server.crt" --ssl-key="$PWD/server.key"
}

ready_postgres() { pg_isready -h 127.0.0.1 -p "$port" -U prk -d postgres; }
ready_pgbouncer() { ready_postgres; }
ready_mysql() { mariadb --no-defaults -u prk -pprk -h 127.0.0.1 -P "$port" -e 'DO 1'; }
is_running() { [[ $(ps -o state= -p "$*") =~ [^Z[:space:]] ]]; }

start() {
  if [ ! -s pid ]; then
    "launch_$server" >> log 2>&1 < /dev/null &
    echo $! > pid
  fi
  until "ready_$server" > /dev/null 2>&1; do
    if ! is_running "$(< pid)" || ((SECONDS > 180)); then
      { echo "$server did not start (Debian's packages: postgresql, mariadb-server, pgbouncer)"; tail log; } >&2
      exit 1
    fi
    sleep 0.1
  done
  local scheme=${server/pgbouncer/postgres}
  echo "$scheme://prk:prk@127.0.0.1:$port/$scheme"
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
  stop) if [ "$server" = pgbouncer ]; then end KILL; else end QUIT; fi ;;
esac
