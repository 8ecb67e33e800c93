#!/usr/bin/env bash
# Installs Debian packages if they are missing.
#
#   tools/install-deps.sh [--require] PACKAGE...
#
# If a package can't be installed, the script prints a warning and exits with 0, because tests that need the package are
# then skipped. With --require it exits with 1. The services of the packages are neither started nor enabled.
set -euo pipefail

require=0
if [ "${1:-}" = "--require" ]; then
  require=1
  shift
fi

# present PACKAGE: succeeds if the programs of the package exist, even if they come from somewhere else.
present() {
  case $1 in
    softhsm2)
      command -v softhsm2-util >/dev/null &&
        { compgen -G '/usr/lib/softhsm/libsofthsm2.so' || compgen -G '/usr/lib/*/softhsm/libsofthsm2.so'; } >/dev/null ;;
    protobuf-compiler) command -v protoc >/dev/null ;;
    etcd-server) command -v etcd >/dev/null ;;
    swtpm | openssl | npm) command -v "$1" >/dev/null ;;
    swtpm-tools) command -v swtpm_setup >/dev/null ;;
    python3) command -v python3 >/dev/null ;;
    python3-venv) python3 -c 'import ensurepip' 2>/dev/null ;;
    python3-pip) python3 -c 'import pip' 2>/dev/null ;;
    gcc) command -v "${CC:-gcc}" >/dev/null ;;
    postgresql) compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null ;;
    mariadb-server) { command -v mariadbd || compgen -G '/usr/sbin/mariadbd'; } >/dev/null && command -v mariadb-install-db >/dev/null ;;
    redis-server) command -v redis-server >/dev/null ;;
    prometheus) command -v promtool >/dev/null ;;
    *) dpkg-query -W -f '${Status}' "$1" 2>/dev/null | grep -q 'ok installed' ;;
  esac
}

missing=()
for package in "$@"; do
  present "$package" || missing+=("$package")
done
[ ${#missing[@]} -gt 0 ] || exit 0

give_up() {
  echo "install-deps: missing: ${missing[*]} ($1); install with: sudo apt-get install ${missing[*]}" >&2
  exit "$require"
}

command -v apt-get >/dev/null || give_up "no apt-get on this machine"
as_root=()
if [ "$(id -u)" -ne 0 ]; then
  if ! command -v sudo >/dev/null || ! sudo -n true 2>/dev/null; then
    give_up "neither root nor sudo without a password"
  fi
  as_root=(sudo -n)
fi

install() {
  "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive \
    apt-get -qq -o DPkg::Lock::Timeout=120 install --yes --no-install-recommends "${missing[@]}" </dev/null
}
log=$(mktemp)
policy=/usr/sbin/policy-rc.d
made_policy=
cleanup() {
  rm -f "$log"
  [ -z "$made_policy" ] || "${as_root[@]}" rm -f "$policy"
}
trap cleanup EXIT
# Packages run this file before they start their service, and 101 means no. Keep an existing file.
if [ ! -e "$policy" ]; then
  made_policy=yes
  printf '#!/bin/sh\nexit 101\n' | "${as_root[@]}" tee "$policy" >/dev/null
  "${as_root[@]}" chmod 755 "$policy"
fi
echo "install-deps: installing ${missing[*]}" >&2
# The lists of packages may be missing or old, so update them after a failure and try again.
if ! install >"$log" 2>&1; then
  if ! { "${as_root[@]}" apt-get -qq -o DPkg::Lock::Timeout=120 update </dev/null && install; } >"$log" 2>&1; then
    tail -n 5 "$log" >&2
    give_up "apt-get failed"
  fi
fi

left=()
for package in "${missing[@]}"; do
  present "$package" || left+=("$package")
done
if [ ${#left[@]} -gt 0 ]; then
  missing=("${left[@]}")
  give_up "apt-get reported success, but their programs were not found"
fi

# Nobody uses the new services, so disable them.
if command -v systemctl >/dev/null; then
  for package in "${missing[@]}"; do
    case $package in
      postgresql | pgbouncer | redis-server | prometheus | slapd | rabbitmq-server | jupyterhub | munge | rsyslog) unit=$package ;;
      etcd-server) unit=etcd ;;
      slurm-wlm) unit='slurmctld slurmd' ;;
      mariadb-server) unit=mariadb ;;
      *) continue ;;
    esac
    "${as_root[@]}" systemctl --quiet disable $unit >/dev/null 2>&1 || true # systemd may not be running
  done
fi
