#!/usr/bin/env bash
# Installs the programs that read .env files or encrypt them, and runs the tests that use them.
# With -update, the tests record the programs' results for `make test`.
set -euo pipefail
cd "$(dirname "$0")/.."
go=${GO:-go} out=$PWD/build/tools/dotenv

for package in docker-compose=5.5.1 go-sops=3.13.1 age=1.3.1 kubeseal=0.27.1 kubernetes-client=1.34.3; do
  PATH=$(tools/conda.sh "$package"):$PATH
done
if ! cmp -s tools/dotenv.sh "$out/installed"; then
  rm -rf "$out"
  python3 -m pip install --quiet --no-compile --target "$out" python-dotenv==1.2.4 ansible-core==2.19.15 \
    pyyaml==6.0.5 omegaconf==2.3.1
  npm install --silent --ignore-scripts --prefix "$out" @dotenvx/dotenvx@2.38.2
  GOBIN=$out/bin $go install github.com/Shopify/ejson/cmd/ejson@v1.5.4
  cp tools/dotenv.sh "$out/installed"
fi
export PATH=$out/bin:$out/node_modules/.bin:$PATH PYTHONPATH=$out

$go test -vet=off -count=1 -v ./api/dotenv -run '^TestRealPrograms$' -files 5000 "$@"
$go test -vet=off -count=1 -v ./cmd/hizo/internal/configfile -run '^TestPythonReadsValuesBack$' -all-parsers
$go test -vet=off -count=1 -v ./api/secretfile -run '^TestRealTools$' -tools "$@"
