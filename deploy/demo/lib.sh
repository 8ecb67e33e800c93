# Functions for the demo scripts. `hizod dev --exec` runs those scripts with HIZO_ADDRS, HIZO_CACERT
# and HIZO_TOKEN_FILE set for a user who is SecurityEngineer, Operator and Auditor. demo.sh sets
# DEMO_DIR and DEMO_PYTHON.
#
# Secrets travel through pipes and files with mode 0600, never as arguments of programs. (printf is a
# shell builtin.)
set -euo pipefail
umask 077
exec 2>&1
here=$(cd "$(dirname "$0")" && pwd)
files=$DEMO_DIR/files
mkdir -p "$files"
cd "$here"
. "$here/postgres.sh"

if [ -t 1 ] && [ -z "${NO_COLOR:-}" ]; then
  heading=$'\e[1;36m' prompt=$'\e[33m' green=$'\e[32m' red=$'\e[31m' plain=$'\e[0m'
else
  heading='' prompt='' green='' red='' plain=''
fi

number=0
# step TITLE: starts the next step, after DEMO_PAUSE seconds for those who watch a recording.
step() {
  number=$((number + 1))
  sleep "${DEMO_PAUSE:-0}"
  printf '\n%s%d. %s%s\n' "$heading" "$number" "$1" "$plain"
}
say() { printf '   %s\n' "$@"; }
ok() { say "$green$1$plain"; }
show() { printf '   %s$ %s%s\n' "$prompt" "$*" "$plain"; }
indent() { sed 's/^/   /'; }
fail() {
  printf 'demo: %s\n' "$1"
  exit 1
}

# run COMMAND: prints the command and runs it. The demo ends if it fails.
run() {
  show "$@"
  "$@" 2>&1 | indent
}

# quietly COMMAND: runs the command, and prints its output only if it fails.
quietly() { "$@" >"$files/last.out" 2>&1 || fail "$*: $(cat "$files/last.out")"; }

# denied COMMAND: prints the command and runs it. The cluster must deny it (exit code 2).
denied() {
  show "$@"
  local code=0
  "$@" 2>&1 | fold -s -w 96 | sed "s/.*/   $red&$plain/" || code=${PIPESTATUS[0]}
  [ "$code" -eq 2 ] || fail "expected a denial (exit code 2), got exit code $code"
}

# found COMMAND: prints the command and runs it. Its scan must find a secret (exit code 4).
found() {
  show "$@"
  local code=0
  "$@" >"$files/last.out" 2>&1 || code=$?
  indent <"$files/last.out"
  [ "$code" -eq 4 ] || fail "expected a finding (exit code 4), got exit code $code"
}

# as NAME COMMAND: runs a command with the token of NAME.
as() {
  local who=$1
  shift
  HIZO_TOKEN_FILE=$files/$who.token "$@"
}

# await WHAT COMMAND: repeats the command until it succeeds, for at most a minute.
await() {
  local what=$1 deadline=$((SECONDS + 60))
  shift
  until "$@" >/dev/null 2>&1; do
    if [ "$SECONDS" -gt "$deadline" ]; then
      [ ! -f "$files/stream.out" ] || indent <"$files/stream.out"
      fail "timed out waiting until $what"
    fi
    sleep 0.1
  done
}

random() { head -c "$1" /dev/urandom | base64 -w0 | tr '+/' '-_'; }

current_leader() { hizo cluster status --format json | sed -n '0,/.*"leader_id": *"\([^"]*\)".*/s//\1/p'; }

node_pid() { cat "$DEMO_DIR/cluster/nodes/${1#n}/pid"; }

rotation_finished() { hizo rotation status "$1" --format json | grep '"stage": *"idle"'; }

# create_database ROTATOR_PASSWORD FIRST_PASSWORD: creates the database iris, the role hizo_rotator
# that changes passwords, and the roles train_a and train_b, which a job uses in turn.
create_database() {
  postgres_sql "CREATE DATABASE iris" </dev/null
  local psql=(postgres_as "$(postgres_bin)/psql" -XAtq --set ON_ERROR_STOP=1 -h "$postgres_dir" -p "$PGPORT" -U postgres -d iris)
  "${psql[@]}" <<SQL
SET log_statement = 'none';
CREATE TABLE iris (id serial PRIMARY KEY, sepal_length float8, sepal_width float8, petal_length float8, petal_width float8, class int);
CREATE ROLE hizo_rotator LOGIN CREATEROLE PASSWORD '$1';
SET ROLE hizo_rotator; -- since PostgreSQL 16, only the creator of a role can change it
CREATE ROLE train_a LOGIN PASSWORD '$2';
CREATE ROLE train_b LOGIN;
RESET ROLE;
GRANT SELECT ON iris TO train_a, train_b;
SQL
  tail -n +2 "$here/data/iris.csv" |
    "${psql[@]}" -c "COPY iris (sepal_length, sepal_width, petal_length, petal_width, class) FROM STDIN (FORMAT csv)"
}
