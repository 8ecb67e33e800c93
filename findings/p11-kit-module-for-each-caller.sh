#!/usr/bin/env bash
# p11-kit 0.24.1 gives each caller of C_GetFunctionList a module of its own.
#
# Guess: a PKCS#11 library has one state in a process. So two libraries in one program can both load it, one calls C_Initialize and opens
# a session, and the other uses that session. SoftHSM 2.6.1 behaves like that.
# Seen: with p11-kit-proxy.so and p11-kit-client.so, the second function list answers CKR_CRYPTOKI_NOT_INITIALIZED after the first was
# initialised. A program that works with a token stops working when p11-kit is put in between. This script shows it for the proxy.
#
# Needs Debian 12 with its package lists, and Python 3. It exits with 0 as long as that is so.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get -qq -o APT::Sandbox::User="$(id -un)" download libp11-kit0=0.24.1-2 libsofthsm2=2.6.1-2.1
for deb in *.deb; do dpkg-deb -x "$deb" .; done
mkdir tokens
echo "directories.tokendir = $dir/tokens" >softhsm2.conf
cat >second.py <<'PY'
import sys
from ctypes import *

class Functions(Structure):  # the beginning of CK_FUNCTION_LIST
    _fields_ = [("version", c_ubyte * 2), ("initialize", CFUNCTYPE(c_ulong, c_void_p)), ("finalize", CFUNCTYPE(c_ulong, c_void_p)),
                ("get_info", c_void_p), ("get_function_list", c_void_p), ("get_slot_list", CFUNCTYPE(c_ulong, c_ubyte, c_void_p, c_void_p))]

library = CDLL(sys.argv[1])
first, second = POINTER(Functions)(), POINTER(Functions)()
for functions in first, second:
    assert library.C_GetFunctionList(byref(functions)) == 0
assert first[0].initialize(None) == 0
print(*(hex(functions[0].get_slot_list(0, None, byref(c_ulong()))) for functions in (first, second)))
first[0].finalize(None)
PY
export SOFTHSM2_CONF=$dir/softhsm2.conf TPM2_PKCS11_STORE=$dir # the proxy starts all modules of this machine
direct=$(python3 second.py usr/lib/*/softhsm/libsofthsm2.so)
proxy=$(python3 second.py usr/lib/*/libp11-kit.so.0 2>/dev/null) # p11-kit-proxy.so is a link to it
echo "C_GetSlotList by the first and the second function list: SoftHSM $direct, p11-kit $proxy"
if [ "$direct" != "0x0 0x0" ] || [ "$proxy" != "0x0 0x190" ]; then
  echo "changed"
  exit 1
fi
echo "as seen: p11-kit's second function list is not initialised"
