#!/usr/bin/env bash
# The wheel of cryptography 47.0.0 names the HPKE suite MLKEM768_X25519, but can't make a key for it.
#
# Guess: the first version with this suite is the oldest that a package can require.
# Seen: the wheel raises UnsupportedAlgorithm for ML-KEM. That of 48.0.0 makes the key.
#
# Needs python3 with pip, and a package index (seen on Linux, x86-64). It exits with 0 as long as that is so.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT

try() {
  python3 -m pip install --quiet --no-compile --no-warn-conflicts --only-binary :all: --target "$dir/$1" "cryptography==$1"
  PYTHONPATH=$dir/$1 python3 - <<'PY'
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hpke
from cryptography.hazmat.primitives.asymmetric import mlkem

assert hasattr(hpke.KEM, "MLKEM768_X25519")
try:
    mlkem.MLKEM768PrivateKey.generate()
    print("works")
except UnsupportedAlgorithm:
    print("unsupported")
PY
}
seen="$(try 47.0.0) $(try 48.0.0)"
[ "$seen" = "unsupported works" ] || { echo "changed: $seen" && exit 1; }
echo "as seen: 47.0.0 has the suite's name, and 48.0.0 can use it"
