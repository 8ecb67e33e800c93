#!/usr/bin/env bash
# Builds Hizo, starts three nodes on this machine, and runs a demo script against them.
#
#   deploy/demo/demo.sh short|full [HSM]
#
# HSM is passed to `hizod dev --hsm`. All files are in build/demo, and all processes end with the demo.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
top=$(cd "$here/../.." && pwd)
dir=$top/build/demo
limit=${HIZO_DEMO_SECONDS:-230} # time limit, in case something hangs

story=$1
hsm=${2:-auto}

# progress: reads the output of `go build -v`. On a terminal it counts the packages in one line;
# elsewhere it prints a line for every 200. Anything that is not a package name is passed on.
progress() {
  local line packages=0 downloads=0
  while IFS= read -r line; do
    case $line in
      'go: downloading '*) downloads=$((downloads + 1)) ;;
      *[[:space:]]*) printf '%s\n' "$line" && continue ;;
      *) packages=$((packages + 1)) ;;
    esac
    if [ -t 1 ]; then
      printf '\r\e[K   %d modules downloaded, %d packages compiled, %d s' "$downloads" "$packages" "$SECONDS"
    elif ((packages > 0 && packages % 200 == 0)); then
      printf '   %d packages compiled, %d s\n' "$packages" "$SECONDS"
    fi
  done
  [ ! -t 1 ] || printf '\r\e[K'
}

# The demo itself reports missing packages, so drop the installer's warning.
packages=(python3 postgresql "$([ "$hsm" = tpm ] && echo swtpm || echo softhsm2)")
[ "$story" = short ] || packages+=(pgbouncer)
"$top/tools/install-deps.sh" "${packages[@]}" 2>&1 | grep -v '^install-deps: missing' || true

echo "Building hizo and hizod. The first build takes a few minutes."
make --silent -C "$top" build BUILDFLAGS=-v 2>&1 | progress
umask 077

# Find Python before HOME changes, because a wrapper in PATH may need the real one.
if ! DEMO_PYTHON=$(python3 -c 'import sys; print(sys.executable)' 2>/dev/null); then
  echo "demo: python3 is missing; install with: sudo apt-get install python3" >&2
  exit 1
fi

mkdir -p "$top/build"
exec 9<"$top/build"
if ! flock --nonblock 9; then
  echo "demo: another demo is running in $dir" >&2
  exit 1
fi
rm -rf "$dir"
mkdir -p "$dir/home" "$dir/tmp"

# Some steps need libraries from PyPI. Without them, full.sh says that it skips these steps.
if [ "$story" = full ] && (umask 022 && "$top/api/python/test.sh" -e proof --notest) >"$dir/python.log" 2>&1; then
  export DEMO_VENV=$top/build/python/proof
fi

# Normally hizod stops its nodes. This is for the case that it can't. The process number in the file may belong to another program by now, so
# check the process's arguments first. (/proc/PID/exe of a node is not readable.)
stop_nodes() {
  local file pid
  for file in "$dir"/cluster/nodes/*/pid; do
    pid=$(cat "$file" 2>/dev/null) || continue
    if { tr '\0' ' ' <"/proc/$pid/cmdline"; } 2>/dev/null | grep -qF "server --config ${file%pid}config.yaml"; then
      kill -KILL "$pid" 2>/dev/null || true
    fi
  done
}
trap stop_nodes EXIT

export DEMO_PYTHON DEMO_DIR=$dir
export HOME=$dir/home XDG_CONFIG_HOME=$dir/home XDG_CACHE_HOME=$dir/home TMPDIR=$dir/tmp
export PATH=$top/bin:$PATH PYTHONDONTWRITEBYTECODE=1
unset HIZO_ADDRS HIZO_CACERT HIZO_TOKEN_FILE HIZO_TRUST HIZO_PIPELINE

echo "Starting a cluster."
begin=$SECONDS
code=0
DEMO_SCRIPT=$here/$story.sh timeout --foreground --kill-after=20 "$limit" \
  "$top/bin/hizod" dev --nodes 3 --dir "$dir/cluster" --hsm "$hsm" --exec 'exec "$DEMO_SCRIPT"' 2>"$dir/hizod.log" 9>&- || code=$?
if [ "$code" -ne 0 ]; then
  cat "$dir/hizod.log" >&2
  [ "$code" -ne 124 ] || echo "demo: timed out after $limit seconds" >&2
  echo "demo: failed with exit code $code; the nodes' logs are in $dir/cluster/nodes" >&2
  exit "$code"
fi
cat <<END

Done in $((SECONDS - begin)) seconds. The cluster has stopped; its files are in build/demo. Try next:
   bin/hizod dev     a cluster with a web UI for your own .env file (README.md, "Quick start")
END
[ "$story" = full ] || echo "   make demo-full    policies, PgBouncer, the credential proxy and the Python package"
echo "   make test         the test suite"
