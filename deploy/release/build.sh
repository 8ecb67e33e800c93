#!/usr/bin/env bash
# Builds the files of a release into build/dist. Run it by `make dist`, which sets GO, GOFLAGS, CYCLONEDX and HATCHLING.
#
# The bytes depend on the commit and the tools that BUILD.txt names. They don't depend on the clone, the user or the time.
set -euo pipefail
cd "$(dirname "$0")/../.."
umask 022
export LC_ALL=C TZ=UTC GOWORK=off GOAMD64=v1 GOARM64=v8.0 CGO_ENABLED=0
unset GOOS GOARCH GOEXPERIMENT CC CGO_CFLAGS CGO_CPPFLAGS CGO_LDFLAGS GZIP TAR_OPTIONS ZIP ZIPOPT
clients=${CLIENTS-linux/amd64 linux/arm64 darwin/amd64 darwin/arm64 windows/amd64 windows/arm64}
servers=${SERVERS-linux/amd64 linux/arm64}
host=linux/$("$GO" env GOHOSTARCH)
tools/install-deps.sh --require zip python3 python3-venv

commit=$(git rev-parse HEAD)
seconds=$(git log -1 --format=%ct)
version=$(git show HEAD:VERSION)
release=v$version
[ -z "$(git status --porcelain)" ] || echo "dist: changes that are not committed are left out" >&2

dist=$PWD/build/dist
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
out=$work/dist
mkdir -p build "$work/source" "$out"
git archive HEAD | tar -x -C "$work/source"
cd "$work/source"
GOBIN=$work GOTOOLCHAIN=$("$GO" env GOVERSION) "$GO" install -ldflags '-s -w' "$CYCLONEDX"

# compiler PLATFORM: prints the name of the C compiler, and installs it if it is missing.
compiler() {
  local processor=x86_64
  if [ "$1" = "$host" ]; then
    tools/install-deps.sh --require gcc && echo gcc
  else
    [ "$1" = linux/amd64 ] || processor=aarch64
    tools/install-deps.sh --require "gcc-${processor/_/-}-linux-gnu" "libc6-dev-${1#*/}-cross" && echo "$processor-linux-gnu-gcc"
  fi
}

# build PROGRAM PLATFORM: builds the program once into its folder, with the licenses of all modules in it.
build() (
  dir=$work/$1/$2 about=github.com/hizo/hizo/cmd/internal/about
  [ ! -d "$dir" ] || return 0
  export GOOS=${2%/*} GOARCH=${2#*/}
  if [ "$1" = hizod ]; then
    CC=$(compiler "$2")
    export CC CGO_ENABLED=1
  fi
  "$GO" build -buildvcs=false -ldflags "-s -w -X $about.release=$release -X $about.commit=$commit" -o "$dir/" "./cmd/$1"
  deploy/release/licenses.sh "$1" >"$dir/THIRD-PARTY-LICENSES"
)

# pack FILE: packs all files below the current folder into a .zip or gzipped tar file of the release.
pack() {
  chmod -R u=rwX,go=rX .
  find . -exec touch -d "@$seconds" {} +
  find . -type f -printf '%P\n' | sort | case $1 in
    *.zip) zip -q -X -@ "$out/$1" ;;
    *) tar --format=ustar --owner=0 --group=0 --numeric-owner -cf - -T - | gzip -n >"$out/$1" ;;
  esac
}

# archive PROGRAM PLATFORM: writes the archive and its SBOM. The program for this machine prints the man page and the completions.
archive() (
  dir=$work/$1/$2 native=$work/$1/$host/$1 name=$1_${version}_${2/\//_}
  echo "dist: $name" >&2
  build "$1" "$host"
  build "$1" "$2"
  cp LICENSE "$dir"
  cd "$dir"
  GOOS=${2%/*} GOARCH=${2#*/} "$work/cyclonedx-gomod" bin -json -std -noserial -notimestamp -version "$release" -output "$out/$name.cdx.json" "$1"*
  mkdir man
  "$native" __man "$(date -d "@$seconds" +%F)" >"man/$1.1"
  if [ "$1" = hizo ]; then
    mkdir completions
    for shell in bash zsh fish powershell; do "$native" completion $shell >"completions/hizo.${shell/powershell/ps1}"; done
  fi
  case $2 in
    windows/*) pack "$name.zip" ;;
    *) pack "$name.tar.gz" ;;
  esac
)

# images PLATFORM: writes the build context of the node image and the client image.
images() (
  build hizo "$1"
  mkdir -p "$work/images/$1"
  cp LICENSE deploy/compose/{Containerfile,Containerfile.client,entrypoint} "$work/images/$1"
  cd "$work/images/$1"
  for program in hizo hizod; do
    cp "$work/$program/$1/$program" .
    cp "$work/$program/$1/THIRD-PARTY-LICENSES" "THIRD-PARTY-LICENSES.$program"
  done
  pack "hizo-images_${version}_${1/\//_}.tar.gz"
)

for platform in $clients; do archive hizo "$platform"; done
for platform in $servers; do
  archive hizod "$platform"
  images "$platform"
done

# A chart package is a gzipped tar file of the chart's folder. `helm package` would add the current time.
mkdir "$work/chart"
cp -RL deploy/helm/hizo "$work/chart"
(cd "$work/chart" && pack "hizo-$version.tgz")

python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet --disable-pip-version-check "$HATCHLING"
(cd api/python && SOURCE_DATE_EPOCH=$seconds "$work/venv/bin/hatchling" build --target wheel --directory "$out" >/dev/null)

install -m 755 deploy/release/install.sh "$out"
{
  printf 'release %s\ncommit %s\n' "$release" "$commit"
  "$GO" version
  tar --version | sed -n 1p
  gzip --version | sed -n 1p
  python3 --version
  echo "$HATCHLING"
  zip -v | sed -n 's/^This is //p'
  for platform in $servers; do
    "$(compiler "$platform")" --version | sed -n 1p
    echo "hizod for $platform needs $(readelf --version-info --wide "$work/hizod/$platform/hizod" | grep -o 'GLIBC_[0-9.]*' | sort -uV | tail -n 1)"
  done
} >"$out/BUILD.txt"
(cd "$out" && sha256sum -- * >../SHA256SUMS && mv ../SHA256SUMS .)
rm -rf "$dist"
mv "$out" "$dist"
echo "dist: $release is in build/dist"
