#!/usr/bin/env bash
# A worker (README.md) with Vault's command line.
set -euo pipefail
while [ "$1" = job ]; do
  vault kv get -field=n "ml/$2"
  echo
done
printf %s "$PASSWORD" | vault login -no-print -method=userpass username=alice password=-
for ((n = 2; ; n++)); do
  until version=$(vault kv put -field=version -cas=$((n - 1)) "ml/$2" n=$n); do :; done
  [ "$version" = $n ]
  echo $n
done
