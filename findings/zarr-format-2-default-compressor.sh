#!/usr/bin/env bash
# zarr 3.1.6 compresses arrays of format 2 with zstd by default, not with Blosc.
#
# Guess: zarr_format=2 keeps the default of zarr 2, which is Blosc.
# Seen: the metadata names zstd, and a chunk is a plain zstd frame.
#
# Needs Python 3.11 and PyPI. It exits with 0 as long as that is so.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
python3 -m pip install --quiet --no-compile --target "$dir" zarr==3.1.6 numcodecs==0.16.6 numpy==2.4.6
PYTHONPATH=$dir python3 - "$dir/array" <<'PY'
import json
import sys
from pathlib import Path

import zarr

path = Path(sys.argv[1])
zarr.create_array(path, shape=3, dtype="i4", zarr_format=2)[:] = [1, 2, 3]
assert json.loads((path / ".zarray").read_text())["compressor"]["id"] == "zstd", "changed"
assert (path / "0").read_bytes().startswith(b"\x28\xb5\x2f\xfd"), "changed"
PY
echo "as seen: zarr writes format 2 with zstd"
