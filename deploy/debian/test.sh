#!/usr/bin/env bash
# Installs, starts, upgrades, removes and purges the packages of build/deb on a machine that boots systemd (../systemd/machines.sh).
# Needs root, iproute2, systemd and SoftHSM2; make e2e SUITE=deb.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
top=$(cd "$here/../.." && pwd)
. "$here/../systemd/machines.sh"
machines_enter "$top/build/machine" 10.21.0 "$@"

fail() {
  printf 'deb: FAILED: %s\n' "$1" >&2
  machine_do n1 journalctl --no-pager --output=cat --lines=20 -u hizod >&2 || true
  exit 1
}
# on COMMAND: runs a command on the machine as root.   expect TEXT COMMAND: also checks that it prints this text.
on() { machine_do n1 "$@"; }
expect() {
  local got
  got=$(on "$2" 2>&1) || true
  [[ $got == *"$1"* ]] || fail "$2: expected '$1', got '$got'"
  echo "ok   $2: $1"
}

# A second build must give the same bytes.
"$here/build.sh" "$machines_dir/again" >/dev/null
for deb in "$top"/build/deb/*.deb; do
  cmp "$deb" "$machines_dir/again/${deb##*/}" || fail "a second build of ${deb##*/} differs"
done
echo "ok   a second build gives the same bytes"
HIZO_DEB_VERSION=9999 "$here/build.sh" "$machines_dir/next" >/dev/null

machine_on n1
on 'mkdir /root/this /root/next'
for deb in "$top"/build/deb/*.deb; do on "cat > /root/this/${deb##*/}" <"$deb"; done
for deb in "$machines_dir"/next/*.deb; do on "cat > /root/next/${deb##*/}" <"$deb"; done

on 'dpkg -i /root/this/*.deb' >/dev/null || fail "it does not install"
expect ':/usr/sbin/nologin' 'getent passwd hizo'
expect '700 root /etc/hizo/credentials' 'stat -c "%a %U %n" /etc/hizo/credentials'
expect '700 hizo /run/hizo' 'stat -c "%a %U %n" /run/hizo'
expect disabled 'systemctl is-enabled hizod'
expect 'The server of Hizo' 'hizod --help'
expect 'Usage: hizo' 'hizo --help'
expect inactive 'systemctl start hizod; systemctl is-active hizod' # there is no configuration

# The PIN is encrypted as in docs/operate/deploy.md, but with the machine's key, because there is no TPM.
on 'printf 12345678 | systemd-creds encrypt --with-key=host --name=hizo_pin - /etc/hizo/pin.cred 2>&1' >/dev/null
on 'install -D -m 644 -t /etc/systemd/system/hizod.service.d /usr/share/doc/hizod/examples/softhsm.conf'
on 'printf "[Service]\nLoadCredentialEncrypted=hizo_pin:/etc/hizo/pin.cred\n" > /etc/systemd/system/hizod.service.d/pin.conf; systemctl daemon-reload'
# The service must start after a mistake was corrected, however often it failed before.
on 'echo "a mistake" > /etc/hizo/hizod.yaml; for i in 1 2 3 4 5 6 7; do systemctl restart hizod 2>/dev/null || true; done'
on 'cat > /etc/hizo/hizod.yaml' <<'YAML'
node: n1
data_dir: /var/lib/hizo/data
peers: {listen: "127.0.0.1:7301"}
clients: {listen: "127.0.0.1:7300"}
seal:
  type: pkcs11
  pkcs11: {module: /usr/lib/softhsm/libsofthsm2.so, token_label: hizo-n1, pin_file: $CREDENTIALS_DIRECTORY/hizo_pin}
YAML
expect active 'for i in $(seq 600); do systemctl --quiet is-active hizod && break; sleep 0.1; done; systemctl is-active hizod'
expect enabled 'systemctl --quiet enable hizod; systemctl is-enabled hizod'
expect 'Not a member of a cluster yet' 'systemctl show --property StatusText hizod'
expect '700 hizo /var/lib/hizo/data' 'stat -c "%a %U %n" /var/lib/hizo/data'
main='$(systemctl show --property MainPID --value hizod)'
expect hizo "ps -o user= -p $main"
for restriction in 'CapBnd: 0000000000000000' 'NoNewPrivs: 1' 'Seccomp: 2'; do
  expect "$restriction" "tr '\\t' ' ' </proc/$main/status"
done
before=$(on "echo $main")

expect "to restart it: systemctl restart hizod" 'dpkg -i /root/next/*.deb'
expect "=$before=" "echo =$main=" # the node runs on
expect active 'systemctl restart hizod; systemctl is-active hizod'
[ "$(on "echo $main")" != "$before" ] || fail "the restart did not start a new process"

expect 'the node is running' 'hizod-offline identity'
expect "$(on 'cat /var/lib/hizo/data/identity')" 'systemctl stop hizod; hizod-offline identity'
expect inactive 'dpkg --remove hizod >/dev/null; systemctl is-active hizod'
expect 'No such file' 'ls /etc/systemd/system/multi-user.target.wants/hizod.service'
expect '/var/lib/hizo was not deleted' 'dpkg --purge hizod'
expect identity 'ls /var/lib/hizo/data'
echo "the packages install, start, upgrade, are removed and purged"
