package targettest

import (
	"encoding/pem"
	"fmt"
	"net/http/httptest"
	"net/netip"
	"sync/atomic"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/secret"
)

// Loopback is a guard that allows requests to servers on this machine.
var Loopback = target.Guard{Allow: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}}

// Login returns a value with the fields username and password.
func Login(username, password string) target.Value {
	return target.Value{"username": secret.Copy([]byte(username)), "password": secret.Copy([]byte(password))}
}

// With sets options in config and returns config. The `pairs` argument lists each option's name
// followed by its value.
func With(config map[string]string, pairs ...string) map[string]string {
	for i := 0; i < len(pairs); i += 2 {
		config[pairs[i]] = pairs[i+1]
	}
	return config
}

var lastID atomic.Int64

// NextID returns a number that no other test of this process gets.
func NextID() int64 { return lastID.Add(1) }

// HostileName returns a unique account name that must be quoted in SQL.
func HostileName() string { return fmt.Sprintf(`train "%d'\`, NextID()) }

// Certificate returns the PEM-encoded certificate of a test server, for use as a target's "ca"
// option.
func Certificate(s *httptest.Server) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}))
}
