#!/usr/bin/env bash
# Tests the release in build/dist (make e2e SUITE=dist): another clone gives the same bytes, and the installed programs work.
set -euo pipefail
cd "$(dirname "$0")/../.."
trap 'echo "test-dist: FAILED in line $LINENO" >&2' ERR
dist=$PWD/build/dist
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
release=$(sed -n 's/^release //p' "$dist/BUILD.txt")
commit=$(git rev-parse HEAD)
(cd "$dist" && sha256sum --quiet --check SHA256SUMS)

# The clone differs in its folder, history, file modes and time zone, and has a file that is not committed.
(
  umask 077
  git -c advice.detachedHead=false clone --quiet --depth 1 "file://$PWD" "$work/clone"
  echo 'not Go' >"$work/clone/cmd/hizo/stray.go"
  TZ=JST-9 make -C "$work/clone" dist
)
diff "$dist/SHA256SUMS" "$work/clone/build/dist/SHA256SUMS"

sh "$dist/install.sh" --server --prefix "$work/usr" "$dist"
export PATH=$work/usr/bin:$PATH
for version in "$(hizo version)" "$(hizod --version)"; do
  [[ $version == *"$release"* && $version == *"${commit:0:12}"* ]]
done
[[ $(readelf --program-headers "$work/usr/bin/hizo") != *INTERP* ]]
mandoc -T lint -W error "$work"/usr/share/man/man1/{hizo,hizod}.1
hizod dev --nodes 1 --hsm software --dir "$work/cluster" --exec 'hizo whoami'

# Each archive has an SBOM that describes the very program in it.
python3 - "$dist" <<'PYTHON'
import hashlib, json, pathlib, sys, tarfile, zipfile
dist = pathlib.Path(sys.argv[1])
for path in [*dist.glob("*.tar.gz"), *dist.glob("*.zip")]:
    name = path.name.split("_")[0]
    program = zipfile.ZipFile(path).read(name + ".exe") if path.suffix == ".zip" else tarfile.open(path).extractfile(name).read()
    sbom = (dist / (path.stem.removesuffix(".tar") + ".cdx.json")).read_text()
    assert hashlib.sha256(program).hexdigest() in sbom, path
    assert "google.golang.org/grpc" in [c["name"] for c in json.loads(sbom)["components"]], path
PYTHON
echo "test-dist: ok"
