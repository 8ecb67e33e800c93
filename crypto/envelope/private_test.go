package envelope

import (
	"net/netip"
	"reflect"
	"testing"
)

func TestPrivatePart(t *testing.T) {
	for _, want := range []PrivatePart{
		{
			Addr: netip.MustParseAddr("192.0.2.1"), Reason: "on call", Request: [16]byte{1},
			Claims: map[string]string{"a": "1", "b": ""},
		},
		// An audit record that aggregates many clients has no single client address.
		{Claims: map[string]string{"sources": "192.0.2.1/32 192.0.2.2/32"}},
	} {
		b := AppendPrivatePart(nil, want.Addr, want.Reason, want.Request, EncodeClaims(want.Claims))
		got, err := DecodePrivatePart(b)
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%+v, %v, want %+v", got, err, want)
		}
		for n := range b {
			if _, err := DecodePrivatePart(b[:n]); err == nil {
				t.Errorf("%d of %d bytes were accepted", n, len(b))
			}
		}
	}
}
