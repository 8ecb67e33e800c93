# shellcheck shell=bash
# One function for each kind of token. run.sh calls it in an empty directory and in namespaces that end with the test.
#
# A function makes the tokens n1, n2 and n3 with the PINs in n1.pin, n2.pin and n3.pin. The PINs differ, so a node fails if it opens
# another node's token. They protect nothing, so it is safe to pass them as arguments. A function sets:
#
#   module    the PKCS#11 library; empty for a TPM
#   packages  the Debian packages whose versions belong to the result
#   lacks     what Hizo has to say that the token lacks; empty if the token has to work

lib=/usr/lib/$(gcc -print-multiarch)

setup_softhsm() {
  module=/usr/lib/softhsm/libsofthsm2.so packages=softhsm2
  mkdir tokens
  echo "directories.tokendir = $PWD/tokens" >softhsm2.conf
  export SOFTHSM2_CONF=$PWD/softhsm2.conf
  for n in n1 n2 n3; do
    softhsm2-util --init-token --free --label $n --so-pin officer --pin "$(cat $n.pin)"
  done
}

# A token on another machine: the nodes know only a socket.
setup_remote() {
  setup_softhsm
  p11-kit server --foreground --name "$PWD/socket" --provider "$module" pkcs11:token=n{1,2,3} &
  await test -S socket
  unset SOFTHSM2_CONF
  export P11_KIT_SERVER_ADDRESS=unix:path=$PWD/socket
  module=$lib/pkcs11/p11-kit-client.so packages="p11-kit softhsm2"
}

# NSS wants parameters in C_Initialize, which p11-kit passes. All tokens of NSS have the same serial number.
setup_nss() {
  module=$lib/p11-kit-proxy.so packages="libnss3 p11-kit"
  local tokens= slot=4
  for n in n1 n2 n3; do
    mkdir $n.db
    certutil -N -d sql:$n.db -f $n.pin
    tokens+="0x$((slot++))=[configdir='sql:$PWD/$n.db' tokenDescription='$n'] "
  done
  mount -t tmpfs none /usr/share/p11-kit/modules
  printf 'module: %s\nx-init-reserved: tokens=<%s>\n' "$lib/libsoftokn3.so" "$tokens" >/usr/share/p11-kit/modules/nss.module
}

# All tokens of tpm2-pkcs11 have the same serial number.
setup_tpm2-pkcs11() {
  module=$lib/libtpm2_pkcs11.so.1 packages="libtpm2-pkcs11-1 swtpm" lacks=HMAC-SHA-256
  mkdir tpm store
  swtpm socket --tpm2 --tpmstate dir="$PWD/tpm" --server type=tcp,port=2321 --ctrl type=tcp,port=2322 --flags startup-clear --daemon
  export DBUS_SESSION_BUS_ADDRESS=unix:path=$PWD/bus
  dbus-daemon --session --fork --address "$DBUS_SESSION_BUS_ADDRESS"
  tpm2-abrmd --allow-root --session --tcti swtpm:port=2321 &
  export {TPM2TOOLS,TPM2_PKCS11}_TCTI=tabrmd:bus_type=session TPM2_PKCS11_STORE=$PWD/store TSS2_LOG=fapi+none TPM2_PKCS11_LOG_LEVEL=0
  await tpm2_getrandom --hex 1
  tpm2_ptool init
  for n in n1 n2 n3; do
    tpm2_ptool addtoken --pid 1 --label $n --sopin officer --userpin "$(cat $n.pin)"
  done
}

# openCryptoki has one soft token, in fixed directories. It becomes n2, the token that run.sh tries first.
setup_opencryptoki() {
  module=$lib/libopencryptoki.so.0 packages=opencryptoki lacks=P-256
  for dir in /etc/opencryptoki /var/lib/opencryptoki /run /dev/shm; do
    mount -t tmpfs none $dir
  done
  install -d -g pkcs11 -m 770 /var/lib/opencryptoki/swtok/TOK_OBJ /run/lock/opencryptoki/swtok
  printf 'version opencryptoki-3.1\nslot 3\n{\nstdll = libpkcs11_sw.so\n}\n' >/etc/opencryptoki/opencryptoki.conf
  /usr/sbin/pkcsslotd
  local officer=87654321 # of every new token
  await pkcs11-tool --module "$module" --slot 3 --init-token --label n2 --so-pin $officer
  pkcs11-tool --module "$module" --slot 3 --init-pin --login --so-pin $officer --pin "$(cat n2.pin)"
}

setup_tpm() {
  module= packages="swtpm libtpms0"
  for n in n1 n2 n3; do
    mkdir $n.tpm
    swtpm socket --tpm2 --tpmstate dir="$PWD/$n.tpm" --server type=unixio,path="$PWD/$n.sock" \
      --ctrl type=unixio,path="$PWD/$n.sock.ctrl" --flags startup-clear --daemon
  done
}
