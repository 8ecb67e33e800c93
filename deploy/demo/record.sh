#!/usr/bin/env bash
# Records a real run of `make demo` as an animated SVG: deploy/demo/record.sh FILE (make recording).
set -euo pipefail
cd "$(dirname "$0")/../.."
out=$1 work=build/recording

tools/install-deps.sh --require python3 python3-pip npm
mkdir -p "$work" "$(dirname "$out")"
python3 -m pip install --quiet --disable-pip-version-check --upgrade --target "$work/python" asciinema==2.4.0
npm install --silent --ignore-scripts --no-audit --prefix "$work" svg-term-cli@2.1.1

rm -f "$work/ok"
env -u MAKEFLAGS -u MAKELEVEL -u NO_COLOR DEMO_PAUSE=3 PYTHONPATH="$work/python" \
  python3 -m asciinema rec --quiet --overwrite --cols 104 --rows 24 --idle-time-limit 3 \
  --command "echo '\$ make demo' && make demo && touch $work/ok && sleep 3 && printf ' '" "$work/demo.cast"
[ -e "$work/ok" ] || { echo "record: the demo failed; see $work/demo.cast" >&2 && exit 1; }
"$work/node_modules/.bin/svg-term" --in "$work/demo.cast" --out "$out" --no-cursor --padding 12
[ "$(wc -c <"$out")" -lt 1000000 ] || { echo "record: $out is larger than 1 MB" >&2 && exit 1; }
