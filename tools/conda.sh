#!/usr/bin/env bash
# Installs a package from conda-forge into build/tools, and prints the directory of its programs.
# It is for programs that Debian does not have, or has only in an older version.
#
#   tools/conda.sh postgresql=18.6
set -euo pipefail
cd "$(dirname "$0")/.."

prefix=${HIZO_TEST_CONDA:-$PWD/build/tools}/${1/=/-}
if [ ! -e "$prefix/installed" ]; then
  command -v micromamba >/dev/null || { echo "$1 comes from conda-forge: install micromamba" >&2; exit 1; }
  micromamba create --quiet --yes --prefix "$prefix" --override-channels -c conda-forge "$@" >&2
  touch "$prefix/installed"
fi
echo "$prefix/bin"
