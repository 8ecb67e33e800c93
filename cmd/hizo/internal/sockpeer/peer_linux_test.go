package sockpeer

import (
	"net"
	"os"
	"testing"
)

// The tests in tools/clients cover the Vault-compatible API with stock clients and a real cluster.

func TestLoopbackNamesOnlyOpenSockets(t *testing.T) {
	for _, address := range []string{"127.0.0.1:0", "[::1]:0"} {
		t.Run(address, func(t *testing.T) {
			l, err := net.Listen("tcp", address)
			if err != nil {
				t.Skip(err)
			}
			defer l.Close()
			theirs, err := net.Dial("tcp", l.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			ours, err := l.Accept()
			if err != nil {
				t.Fatal(err)
			}
			defer ours.Close()
			if uid, err := UID(ours); err != nil || int(uid) != os.Getuid() {
				t.Errorf("user %d: %v", uid, err)
			}
			theirs.Close()
			if uid, err := UID(ours); err == nil {
				t.Errorf("a closed socket counts as user %d", uid)
			}
		})
	}
}
