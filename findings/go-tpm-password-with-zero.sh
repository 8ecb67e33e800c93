#!/usr/bin/env bash
# With google/go-tpm 0.9.8, a TPM refuses the right password in an HMAC session if the password has a zero byte in the middle.
#
# Guess: a password is any bytes, so 32 random bytes are a good one.
# Seen: the standard removes zeros at the end of a password. go-tpm cuts it at its first zero, and the TPM answers TPM_RC_BAD_AUTH.
# One in eight random passwords of 32 bytes has a zero. The same password works in a plain password session.
#
# Needs Go, a module proxy and swtpm (seen with Debian 12's 0.7.1). It exits with 0 as long as that is so.
set -euo pipefail
unset GOFLAGS
dir=$(mktemp -d)
trap 'kill "$(cat "$dir/pid")"; rm -rf "$dir"' EXIT
cd "$dir"
swtpm socket --tpm2 --daemon --pid "file=$dir/pid" --tpmstate "dir=$dir" --server "type=unixio,path=$dir/socket" --flags not-need-init,startup-clear
printf 'module example.org/zero\n\ngo 1.24\n\nrequire github.com/google/go-tpm v0.9.8\n' >go.mod
cat >main.go <<'GO'
package main

import (
	"errors"
	"log"
	"net"

	"github.com/google/go-tpm/tpm2"
	"github.com/google/go-tpm/tpm2/transport"
)

func main() {
	c, err := net.Dial("unix", "socket")
	if err != nil {
		log.Fatal(err)
	}
	tpm := transport.FromReadWriter(c)
	owner := func(s tpm2.Session) tpm2.AuthHandle { return tpm2.AuthHandle{Handle: tpm2.TPMRHOwner, Auth: s} }
	var old []byte
	try := func(password string) error {
		_, err := tpm2.HierarchyChangeAuth{AuthHandle: owner(tpm2.PasswordAuth(old)), NewAuth: tpm2.TPM2BAuth{Buffer: []byte(password)}}.Execute(tpm)
		if err != nil {
			log.Fatal("changed: a password session fails: ", err)
		}
		old = []byte(password)
		_, err = tpm2.CreatePrimary{PrimaryHandle: owner(tpm2.HMAC(tpm2.TPMAlgSHA256, 16, tpm2.Auth(old))), InPublic: tpm2.New2B(tpm2.ECCSRKTemplate)}.Execute(tpm)
		return err
	}
	if with, without := try("ab\x00cd"), try("ab-cd"); !errors.Is(with, tpm2.TPMRCBadAuth) || without != nil {
		log.Fatalf("changed: with a zero: %v; without: %v", with, without)
	}
}
GO
go run -trimpath -mod=mod .
echo "as seen: an HMAC session fails with the right password if it has a zero byte"
