#!/usr/bin/env bash
# Generates Go code and api/server/openapi.json from every .proto file.
#
#   tools/generate.sh PLUGINS          writes the generated files next to their .proto files
#   tools/generate.sh --check PLUGINS  only checks whether the generated files are up to date
#
# PLUGINS is the folder with the protoc-gen-* programs, which `make tools` builds. Import paths in .proto files
# begin below the top-level folder: hizov1/hizo.proto is in api/. The check ignores the line with protoc's version, because
# it differs between Debian releases.
set -euo pipefail
cd "$(dirname "$0")/.."

check=0
if [ "${1:-}" = "--check" ]; then
  check=1
  shift
fi
plugins=$(cd "$1" && pwd)

mapfile -t roots < <(find . -name '*.proto' -type f -not -path './build/*' -not -path '*/testdata/*' |
  cut -d/ -f2 | LC_ALL=C sort -u)
if [ ${#roots[@]} -eq 0 ]; then
  echo "generate: no .proto file found" >&2
  exit 1
fi

top=.
if [ $check -eq 1 ]; then
  top=$(mktemp -d)
  trap 'rm -rf "$top"' EXIT
fi
stale=0
for root in "${roots[@]}"; do
  mapfile -t protos < <(cd "$root" && find . -name '*.proto' -type f -printf '%P\n' | LC_ALL=C sort)
  out=$top/$root
  mkdir -p "$out"
  protoc -I "$root" \
    --plugin=protoc-gen-go="$plugins/protoc-gen-go" --go_out="$out" --go_opt=paths=source_relative \
    --plugin=protoc-gen-go-grpc="$plugins/protoc-gen-go-grpc" --go-grpc_out="$out" --go-grpc_opt=paths=source_relative \
    --plugin=protoc-gen-repeatable="$plugins/protoc-gen-repeatable" --repeatable_out="$out" --repeatable_opt=paths=source_relative \
    --plugin=protoc-gen-openapi="$plugins/protoc-gen-openapi" --openapi_out="$out" \
    "${protos[@]}"
  [ $check -eq 1 ] || continue
  while IFS= read -r file; do
    difference=$(diff -u -I '^//[[:space:]-]*protoc[[:space:]]' "$root/$file" "$out/$file" 2>&1) && continue
    stale=1
    head -n 40 <<<"$difference" >&2
  done < <({ (cd "$out" && find . \( -name '*.pb.go' -o -name openapi.json \) -type f -printf '%P\n') &&
    (cd "$root" && find . -name '*.pb.go' -type f -printf '%P\n'); } | LC_ALL=C sort -u)
done
# Every RPC must declare its scope in the table that the isolation tests send.
for method in $(sed -n 's|.*_FullMethodName *= "/hizo\.v1\.\(.*\)"$|\1|p' "$top"/api/hizov1/*_grpc.pb.go); do
  grep -qF "{method: \"$method\"" api/isolation/table_test.go && continue
  echo "generate: the method $method has no scope: add it to api/isolation/table_test.go" >&2
  exit 1
done
if [ $stale -ne 0 ]; then
  echo "generate: generated code is out of date: run make generate and commit the result" >&2
  exit 1
fi
