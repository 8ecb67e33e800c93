# Gives a script its own PostgreSQL server, from Debian's package: on a free port of this machine, with SCRAM passwords and without TLS. The
# server is stopped and deleted when the script ends.
#
#   . deploy/demo/postgres.sh
#   postgres_installed || { echo "no PostgreSQL here"; exit 0; }
#   postgres_start                        # sets PGHOST and PGPORT; the superuser postgres needs no password at the socket
#   postgres_sql "CREATE ROLE train LOGIN PASSWORD 'x'"
#   standby_start                         # a streaming standby; sets standby_port
#   pgbouncer_start train                 # a PgBouncer with this role in its auth_file; sets pgbouncer_port
#   postgres_stop                         # or let the script end
#
# Its files are in /tmp (postgres_dir), because the user postgres may not be able to read the folders of the script. postgres_log is the
# server's log with all statements.

postgres_bin() {
  local found
  found=$(compgen -G '/usr/lib/postgresql/*/bin/initdb' | sort -V | tail -n 1)
  [ -n "$found" ] && dirname "$found"
}

pgbouncer_bin() { PATH=$PATH:/usr/sbin command -v pgbouncer; }

postgres_installed() { postgres_bin >/dev/null; }

pgbouncer_installed() { pgbouncer_bin >/dev/null; }

# unused_port prints a port at which nothing listens, below those of `hizod dev` and of outgoing connections.
unused_port() {
  local port
  while port=$((2000 + SRANDOM % 8000)) && (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do :; done
  echo "$port"
}

# PostgreSQL refuses to run as root.
postgres_as() {
  if [ "$(id -u)" -eq 0 ]; then
    (cd / && exec setpriv --reuid postgres --regid postgres --clear-groups env -i PATH="$PATH" LC_ALL=C "$@")
  else
    env -i PATH="$PATH" LC_ALL=C "$@"
  fi
}

postgres_start() {
  local bin
  bin=$(postgres_bin) || return 1
  postgres_dir=$(mktemp -d /tmp/hizo-demo-postgres.XXXXXX)
  if [ "$(id -u)" -eq 0 ]; then chown postgres:postgres "$postgres_dir"; fi
  postgres_log=$postgres_dir/log
  if ! postgres_as "$bin/initdb" --pgdata "$postgres_dir/data" --no-sync --no-instructions --username postgres \
    --auth-local trust --auth-host scram-sha-256 --encoding UTF8 --locale C >/dev/null; then
    rm -rf -- "$postgres_dir"
    return 1
  fi
  for _ in 1 2 3 4 5; do # the random port may be in use
    PGPORT=$(unused_port)
    if postgres_as "$bin/pg_ctl" --pgdata "$postgres_dir/data" --log "$postgres_log" --silent --wait --timeout 60 \
      --options "-p $PGPORT -c listen_addresses=127.0.0.1 -c unix_socket_directories=$postgres_dir -c fsync=off -c log_statement=all -c log_connections=on" \
      start >/dev/null 2>&1 9>&-; then
      export PGHOST=127.0.0.1 PGPORT
      # Stop the server when the script ends, even if it is killed. This process must not keep the script's pipes or terminal open.
      (
        trap '' INT HUP
        while kill -0 $$ 2>/dev/null && [ -d "$postgres_dir" ]; do sleep 1; done
        postgres_stop
      ) </dev/null >/dev/null 2>&1 9>&- &
      disown
      return 0
    fi
  done
  cat "$postgres_log" >&2
  rm -rf -- "$postgres_dir"
  return 1
}

postgres_sql() {
  postgres_as "$(postgres_bin)/psql" --no-psqlrc --quiet --tuples-only --no-align --set ON_ERROR_STOP=1 \
    --host "$postgres_dir" --port "$PGPORT" --username postgres --command "$1"
}

standby_start() {
  standby_port=$(unused_port)
  postgres_as "$(postgres_bin)/pg_basebackup" --pgdata "$postgres_dir/standby" --write-recovery-conf --checkpoint fast --no-sync \
    --host "$postgres_dir" --port "$PGPORT" --username postgres &&
    postgres_as "$(postgres_bin)/pg_ctl" --pgdata "$postgres_dir/standby" --log "$postgres_dir/standby.log" --silent --wait \
      --options "-p $standby_port -c listen_addresses=127.0.0.1 -c unix_socket_directories=$postgres_dir -c fsync=off" start >/dev/null 2>&1 9>&-
}

pgbouncer_start() {
  pgbouncer_port=$(unused_port)
  postgres_sql "SELECT format('\"%s\" \"%s\"', rolname, rolpassword) FROM pg_authid WHERE rolname = '$1'" |
    postgres_as tee "$postgres_dir/userlist.txt" >/dev/null
  postgres_as tee "$postgres_dir/pgbouncer.ini" >/dev/null <<INI
[databases]
* = host=$PGHOST port=$PGPORT
[pgbouncer]
listen_addr = $PGHOST
listen_port = $pgbouncer_port
unix_socket_dir =
auth_type = scram-sha-256
auth_file = $postgres_dir/userlist.txt
pidfile = $postgres_dir/pgbouncer.pid
logfile = $postgres_dir/pgbouncer.log
pool_mode = transaction
server_login_retry = 1
INI
  postgres_as "$(pgbouncer_bin)" --daemon --quiet "$postgres_dir/pgbouncer.ini" </dev/null >/dev/null 9>&-
}

# postgres_stop also ends each process that has left a file NAME.pid in postgres_dir.
postgres_stop() {
  local name
  [ -d "${postgres_dir:-}" ] || return 0
  for name in "$postgres_dir"/*.pid; do
    [ ! -f "$name" ] || kill "$(cat "$name")" 2>/dev/null || true
  done
  for name in standby data; do
    postgres_as "$(postgres_bin)/pg_ctl" --pgdata "$postgres_dir/$name" --silent --mode immediate stop >/dev/null 2>&1 || true
  done
  rm -rf -- "$postgres_dir"
}
