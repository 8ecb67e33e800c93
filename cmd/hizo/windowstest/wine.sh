#!/usr/bin/env bash
# Runs the tests of this folder under Wine, against a cluster of `hizod dev` (make e2e SUITE=windows). Arguments go to the tests.
set -euo pipefail
cd "$(dirname "$0")/../../.."
out=$PWD/build/windows
export CGO_ENABLED=0 GOOS=windows GOARCH=amd64
"$GO" build -ldflags '-s -w' -o "$out/" ./cmd/hizo
"$GO" test -c -vet=off -o "$out/test.exe" ./cmd/hizo/windowstest

export WINEPREFIX=$out/wine WINEPATH=Z:$out WINEDEBUG=-all WINEDLLOVERRIDES='mscoree,mshtml,winemenubuilder.exe=' LC_ALL=C.UTF-8
work=$(mktemp -d)
trap 'wineserver --kill || true; rm -rf "$work"' EXIT # ends only the processes of this WINEPREFIX
library=$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll
[ -e "$library" ] || wine wineboot --init
# Every Go program calls ProcessPrng, which Wine 8 lacks. RtlGenRandom (SystemFunction036) does the same.
if [ ! -e "$library" ]; then
  printf 'EXPORTS\nProcessPrng = advapi32.SystemFunction036\n' >"$work/forward.def"
  x86_64-w64-mingw32-as -o "$work/empty.o" /dev/null
  x86_64-w64-mingw32-ld --shared --entry 0 -o "$library" "$work/empty.o" "$work/forward.def"
fi
bin/hizod dev --nodes 1 --hsm software --dir "$work/cluster" \
  --exec "DEV_CLUSTER='Z:$work/cluster' wine build/windows/test.exe -test.v -test.timeout 5m ${*@Q}" </dev/null
