#!/usr/bin/env bash
# Tries Hizo with the tokens of Debian's packages, and prints their lines for docs/operate/hsm.md. `make e2e SUITE=tokens` builds what it needs.
#
#   tools/tokens/run.sh [KIND...]      the kinds are those of setup.sh; default: all
#
# A token that should work must pass the conformance suite and `hizod check --token`, and support a cluster. For any other token, Hizo must
# say what it lacks and refuse to start. No test key may remain in either.
#
# It needs root. Each kind runs in namespaces of its own, so that its ports, services and changes to system directories end with it.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
results=$root/build/tokens
PATH=$root/bin:$PATH

fail() {
  echo "FAILED: $*" >&2
  exit 1
}

# await COMMAND...: repeats the command until it succeeds.
await() {
  local end=$((SECONDS + 30))
  until "$@"; do
    [ $SECONDS -lt $end ] || fail "no success in 30 s: $*"
    sleep 0.3
  done
}

configure() {
  local n=$1 host=127.0.0.${1#n}
  echo "node: $n"
  echo "data_dir: $PWD/$n.data"
  echo "peers: {listen: '$host:7301'}"
  echo "clients: {listen: '$host:7300'}"
  [ "$n" = n1 ] || echo "join: {token_file: $PWD/$n.join}"
  if [ -n "$module" ]; then
    echo "seal: {type: pkcs11, pkcs11: {module: $module, token_label: $n, pin_file: $PWD/$n.pin}}"
  else
    echo "seal: {type: tpm, tpm: {device: $PWD/$n.sock}}"
  fi
}

# contents NODE: lists what the node's token holds, by another program than Hizo.
contents() {
  if [ -n "$module" ]; then
    pkcs11-tool --module "$module" --token-label "$1" --pin "$(cat "$1.pin")" --list-objects 2>/dev/null | sort
  else
    for handles in persistent nv-index transient; do
      tpm2_getcap --tcti "swtpm:path=$PWD/$1.sock" handles-$handles
    done
  fi
}

suite() {
  local token=(-tpm "$PWD/n2.sock")
  [ -z "$module" ] || token=(-module "$module" -label n2 -pin-file n2.pin)
  "$root/build/tools/token.test" -dir . "${token[@]}" | tee suite.txt
}

# rejected COMMAND...: the command must fail, and say what the token lacks.
rejected() {
  local out
  if out=$("$@" 2>&1); then fail "$* succeeded, but the token was known to lack $lacks"; fi
  echo "$out"
  [[ $out == *"lacks $lacks"* && $out != *"does not respond"* ]] || fail "$* does not say that the token lacks $lacks"
}

listens() { [ -n "$(ss -Hltn src "127.0.0.${1#n}:7301")" ]; }

# One node after the other: their tokens share a directory, and then SoftHSM sometimes fails a process that starts at the same time.
start_nodes() {
  nodes=()
  for n in n1 n2 n3; do
    hizod server --config $n.yaml >>$n.log 2>&1 &
    nodes+=($!)
    await listens $n
  done
}

kill_nodes() {
  kill -KILL "${nodes[@]}"
  wait "${nodes[@]}" 2>/dev/null || true
}

all_hold_shares() { [ "$(hizo cluster members | awk '$3 == "yes" && $4 == "yes"' | wc -l)" = 3 ]; }

# cluster: three nodes store a secret, are killed together, and unseal each other with the shares that their tokens wrapped.
cluster() {
  export HIZO_ADDRS=127.0.0.1:7300,127.0.0.2:7300,127.0.0.3:7300 HIZO_TOKEN_FILE=$PWD/login
  start_nodes
  await test -s n1.data/bootstrap -a -s n2.data/identity -a -s n3.data/identity
  for holder in anna ben; do hizo operator keygen -o $holder.key >$holder.pub; done
  hizo cluster init --bootstrap n1.data/bootstrap --key-holder @anna.pub --key-holder @ben.pub --threshold 2 --name tokens --out init
  export HIZO_CACERT=$PWD/init/ca.pem
  head -c 24 /dev/urandom | base64 | hizo login --enroll --user alice --code-file init/enrollment --password-stdin
  hizo role grant Operator alice
  hizo role grant Auditor alice
  for n in n2 n3; do
    hizo cluster join-token --node $n --fingerprint "$(cat $n.data/identity)" --out $n.join
    await hizo cluster approve $n
  done
  await all_hold_shares
  hizo vault create test
  printf value | hizo secret put test/secret field=-
  hizod check --token --config n1.yaml # beside a running node
  kill_nodes
  unchanged n2 hizod check --token --config n2.yaml
  start_nodes
  [ "$(await hizo secret get test/secret --field field --reason test)" = value ] || fail "the secret did not survive the restart"
  hizo audit verify --trust init/trust
  kill_nodes
  # Each token has its own node's identity, also where all tokens have one serial number.
  [ -z "$module" ] || for n in n1 n2 n3; do
    [ "$(contents $n | grep -c 'Private Key Object')" = 1 ] || fail "token $n does not hold exactly one identity"
  done
}

# unchanged NODE COMMAND...: the command must leave the node's token as it was.
unchanged() {
  contents "$1" >before.txt
  "${@:2}"
  contents "$1" >after.txt
  diff before.txt after.txt || fail "${*:2} changed token $1"
}

try() {
  ip link set lo up
  umask 077
  for n in n1 n2 n3; do echo "pin-$n" >$n.pin; done
  lacks=
  . "$root/tools/tokens/setup.sh"
  "setup_$1"
  dpkg-query -W $packages
  for n in n1 n2 n3; do configure $n >$n.yaml; done
  if [ -n "$lacks" ]; then
    unchanged n2 rejected suite
    unchanged n2 rejected hizod check --token --config n2.yaml
    rejected timeout 30 hizod server --config n2.yaml
    return
  fi
  [ -n "$module" ] || for n in n1 n2 n3; do hizod tpm --config $n.yaml; done
  unchanged n2 suite
  cluster
}

if [ "${1:-}" = --inside ]; then
  try "$2"
  exit
fi

[ "$(id -u)" = 0 ] || fail "this test makes namespaces; run it as root"
[ $# -gt 0 ] || set -- softhsm tpm remote nss tpm2-pkcs11 opencryptoki
mkdir -p "$results"
work=$(mktemp -d) # a short path, for sockets
trap 'rm -rf "$work"' EXIT
code=0
for kind in "$@"; do
  mkdir "$work/$kind"
  if unshare --mount --ipc --net --pid --mount-proc --kill-child --wd "$work/$kind" \
    "$root/tools/tokens/run.sh" --inside "$kind" </dev/null >"$results/$kind.txt" 2>&1; then
    printf '%-13s %s\n' "$kind" "$(grep '^| ' "$work/$kind/suite.txt")"
  else
    code=1
    tail -n 15 "$results/$kind.txt"
    echo "FAILED: $kind; see $results/$kind.txt"
  fi
  find "$work/$kind" -name 'n?.log' -exec tail -v -n 100 {} + >>"$results/$kind.txt"
done
exit $code
