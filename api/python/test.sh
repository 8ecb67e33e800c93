#!/usr/bin/env bash
# Installs tox into build/python, and runs it with these arguments. See tox.ini.
set -euo pipefail
cd "$(dirname "$0")"
out=$(cd ../.. && pwd)/build/python
tox=$out/tox

../../tools/install-deps.sh --require python3 python3-pip python3-venv openssl postgresql redis-server
if ! cmp -s requirements/tox.txt "$tox/installed.txt"; then
  python3 -m venv --clear --without-pip "$tox"
  python3 -m pip --python "$tox" install --no-deps --quiet --disable-pip-version-check --no-compile -r requirements/tox.txt
  cp requirements/tox.txt "$tox/installed.txt"
fi
for pythons in "${PYENV_ROOT:-$HOME/.pyenv}"/versions/*/bin; do
  PATH+=:$pythons
done
UV_PYTHON_DOWNLOADS=never exec "$tox/bin/tox" run --quiet --workdir "$out" "$@"
