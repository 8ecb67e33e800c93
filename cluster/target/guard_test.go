package target

import (
	"net/netip"
	"testing"
)

// TestGuard checks which IP addresses the guard blocks. It does not test host names, because the
// dialer resolves them and passes each IP address to the guard before connecting.
func TestGuard(t *testing.T) {
	g := Guard{
		Allow:   []netip.Prefix{netip.MustParsePrefix("10.7.0.0/16"), netip.MustParsePrefix("127.0.0.9/32")},
		Cluster: func() []string { return []string{"192.0.2.10", "2001:db8::10", "no-such-host.invalid"} },
	}
	for text, rejected := range map[string]bool{
		"127.0.0.1": true, "127.0.0.9": false, "::1": true, "::ffff:127.0.0.1": true, "::127.0.0.1": true,
		"0.0.0.0": true, "0.1.2.3": true, "::": true,
		"169.254.169.254": true, "fe80::1": true, "fe80::1%eth0": true, "::ffff:169.254.169.254": true,
		"fd00:ec2::254":   true,
		"100.100.100.200": true, "168.63.129.16": true, "192.0.0.192": true, "224.0.0.1": true, "255.255.255.255": true,
		"ff02::1":         true,
		"64:ff9b::7f00:1": true, "64:ff9b:1::7f00:1": true, "2002:7f00:1::": true, "2001:0:4136::1": true,
		"192.0.2.10": true, "::ffff:192.0.2.10": true, "2001:db8::10": true,
		"192.0.2.11": false, "2001:db8::11": false, "10.7.1.1": false, "10.8.1.1": false, "93.184.216.34": false,
		"fd12::1": false,
	} {
		if err := g.check(t.Context(), netip.MustParseAddr(text)); (err != nil) != rejected {
			t.Errorf("%s: %v", text, err)
		}
	}
}
