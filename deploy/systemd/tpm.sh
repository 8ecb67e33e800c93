#!/usr/bin/env bash
# Runs the commands of docs/operate/tpm.md on a simulated machine (machines.sh) with the packages of build/deb; make e2e SUITE=tpm.
#
# A block "```sh n1" runs on the machine, and "```sh workstation" here. "<!-- test: NAME -->" calls the function NAME below.
# The machine's /dev/tpmrm0 is a pseudo-terminal that leads to swtpm, with the owner and mode that tpm-udev gives the real device.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
top=$(cd "$here/../.." && pwd)
. "$here/machines.sh"
machines_enter "$top/build/machine-tpm" 10.20.0 "$@"

on() { machine_do n1 "$@"; }
fail() {
  printf 'tpm: FAILED: %s\n' "$1" >&2
  on journalctl --no-pager --output=cat --lines=20 -u hizod -u tpm >&2 || true
  exit 1
}
# rejected TEXT: the service must fail to start, and say so.
rejected() {
  ! on 'systemctl daemon-reload; systemctl restart hizod' 2>/dev/null || fail "the node started; expected: $1"
  on "timeout 20 sh -c 'until journalctl -u hizod | grep -q \"$1\"; do sleep 0.1; done'" || fail "the log does not say: $1"
  echo "ok   rejected: $1"
}
identity() { on 'systemctl --quiet is-active hizod && cat /var/lib/hizo/data/identity' || fail "the node does not run"; }

runs_on_its_tpm() {
  first=$(identity)
  on "systemctl stop hizod; hizod-offline tpm | grep $first" || fail "hizod tpm names another identity"
  ! on 'hizod-offline tpm remove --confirm n2' || fail "the keys were removed without a confirmation"
  local dropin=/etc/systemd/system/hizod.service.d/tpm.conf
  on "sed -i.whole /^SupplementaryGroups/d $dropin"
  rejected 'this user is not allowed to open the TPM'
  on "rm $dropin"
  rejected '/dev/tpmrm0 does not exist'
  on "mv $dropin.whole $dropin; systemctl daemon-reload; systemctl restart hizod"
  [ "$(identity)" = "$first" ] || fail "the identity has changed"
}
makes_no_keys_by_itself() {
  rejected 'this node has no state file for its TPM'
  on 'systemctl stop hizod'
}
refuses_a_new_kernel() {
  bound=$(identity)
  [ "$bound" != "$first" ] || fail "starting over kept the identity"
  on 'systemctl stop hizod; python3' <<'PYTHON'
import os
tpm = os.open("/dev/tpmrm0", os.O_RDWR | os.O_NOCTTY)
# TPM2_PCR_Extend of PCR 9, with an empty password and one SHA-256 digest
os.write(tpm, bytes.fromhex("8002 00000041 00000182 00000009 00000009 40000009 0000 00 0000 00000001 000b") + b"k" * 32)
assert os.read(tpm, 4096)[6:10] == bytes(4)
PYTHON
  rejected 'this boot state is not approved'
}
has_the_same_identity() {
  [ "$(identity)" = "$bound" ] || fail "the identity has changed"
  finished=yes
}

machine_on n1
cat "$top"/build/deb/hizod_*.deb | on 'cat > hizod.deb; dpkg -i hizod.deb' >/dev/null
on 'cat > tpm.py; systemd-run --quiet --unit tpm --service-type forking python3 /root/tpm.py' <<'PYTHON' || fail "swtpm does not start"
import os, subprocess, tty
chip, device = os.openpty()
tty.setraw(device)
subprocess.run(["sh", "-ec", f"mkdir /run/tpm; cd /dev; touch tpmrm0; mount --bind {os.ttyname(device)} tpmrm0; chown tss:tss tpmrm0; chmod 660 tpmrm0"], check=True)
subprocess.Popen(f"swtpm chardev --tpm2 --fd {chip} --tpmstate dir=/run/tpm --flags not-need-init,startup-clear".split(), pass_fds=[chip, device])
PYTHON

mkdir "$machines_dir/workstation"
cd "$machines_dir/workstation"
PATH=$machines_dir/bin:$top/bin:$PATH
where= block= finished=
while IFS= read -r line <&3; do
  case $line in
    '```sh '*) where=${line#* } block= ;;
    '```')
      printf '\n--- %s\n%s' "$where" "$block"
      case $where in
        workstation) bash -euo pipefail -c "$block" ;;
        n1) on "set -euo pipefail; $block" ;;
      esac </dev/null || fail "this block"
      where=
      ;;
    '<!-- test: '*) read -r _ _ check _ <<<"$line" && "$check" </dev/null ;;
    *) block+=$line$'\n' ;;
  esac
done 3<"$top/docs/operate/tpm.md"
[ "$finished" ] || fail "the page lacks its last check"
echo "the commands of docs/operate/tpm.md work"
