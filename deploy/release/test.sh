#!/usr/bin/env bash
# Tests the release in build/dist (make e2e SUITE=dist): another clone gives the same bytes, and the installed files work.
set -euo pipefail
cd "$(dirname "$0")/../.."
trap 'echo "test-dist: FAILED in line $LINENO" >&2' ERR
dist=$PWD/build/dist
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
version=$(cat VERSION)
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
for shown in "$(hizo version)" "$(hizod --version)"; do
  [[ $shown == *"v$version"* && $shown == *"${commit:0:12}"* ]]
done
[[ $(readelf --program-headers "$work/usr/bin/hizo") != *INTERP* ]]
mandoc -T lint -W error "$work"/usr/share/man/man1/{hizo,hizod}.1

python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet --no-index "$dist/hizo-${version/-rc./rc}-py3-none-any.whl"

# The README's quick start runs with the installed programs. Then the wheel reads a value that it has imported.
mkdir -p "$work/start/deploy/demo"
cp -R deploy/demo/quickstart "$work/start/deploy/demo"
sed -n '/^<!-- run: clone -->$/,/^```$/p' README.md | sed '1,2d; $d' >"$work/start/script"
cat >>"$work/start/script" <<SCRIPT
hizo run --pipeline ml/app -- '$work/venv/bin/python' -c 'import hizo; print(hizo.get("ml/app#HF_TOKEN"))'
SCRIPT
(cd "$work/start" && XDG_CONFIG_HOME=$work/config hizod dev --exec 'bash -e script') | tee "$work/output"
grep -Fq 'DB_PASSWORD is set' "$work/output"
grep -Fq '<secret ml/app#HF_TOKEN@1>' "$work/output"

helm=$(tools/conda.sh kubernetes-helm=4.2.0)/helm
"$helm" show chart "$dist/hizo-$version.tgz" | grep -Fx "appVersion: $version"
chart=(--set image=hizo,seal.type=softhsm,prometheus.enabled=true)
"$helm" template hizo "$dist/hizo-$version.tgz" "${chart[@]}" >"$work/packaged.yaml"
"$helm" template hizo deploy/helm/hizo "${chart[@]}" 2>/dev/null | diff - "$work/packaged.yaml"

# The images get the same programs as the archives. The suite `compose` builds and runs both images.
mkdir "$work/images"
tar -xzf "$dist/hizo-images_${version}_linux_$(dpkg --print-architecture).tar.gz" -C "$work/images"
for file in Containerfile Containerfile.client entrypoint; do cmp "$work/images/$file" "deploy/compose/$file"; done
for program in hizo hizod; do cmp "$work/images/$program" "$work/usr/bin/$program"; done

# Each archive has an SBOM that describes the very program in it.
python3 - "$dist" <<'PYTHON'
import hashlib, json, pathlib, sys, tarfile, zipfile
dist = pathlib.Path(sys.argv[1])
for path in [*dist.glob("hizo_*.tar.gz"), *dist.glob("hizod_*.tar.gz"), *dist.glob("*.zip")]:
    name = path.name.split("_")[0]
    program = zipfile.ZipFile(path).read(name + ".exe") if path.suffix == ".zip" else tarfile.open(path).extractfile(name).read()
    sbom = (dist / (path.stem.removesuffix(".tar") + ".cdx.json")).read_text()
    assert hashlib.sha256(program).hexdigest() in sbom, path
    assert "google.golang.org/grpc" in [c["name"] for c in json.loads(sbom)["components"]], path
PYTHON
echo "test-dist: ok"
