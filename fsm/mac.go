package fsm

import "encoding/binary"

// MACed is a stored object that is authenticated by a MAC, so that an attacker cannot gain access
// by editing a node's disk. The proposing node computes the MAC with keyring.Keyring.MAC, and all
// code that relies on the object must verify it. The MAC does not cover fields that Apply sets,
// such as Changed.
type MACed interface {
	MACDomain() string // domain separator, unique to each type
	MACBody() []byte   // the fields that the MAC covers
}

// tuple builds an unambiguous encoding of a list of fields by prefixing each with its length.
type tuple []byte

func (t tuple) bytes(b []byte) tuple {
	return append(binary.AppendUvarint(t, uint64(len(b))), b...)
}

func (t tuple) text(s string) tuple {
	return append(binary.AppendUvarint(t, uint64(len(s))), s...)
}

func (t tuple) number(n uint64) tuple { return t.bytes(be64(n)) }

func (t tuple) flag(b bool) tuple {
	if b {
		return t.bytes([]byte{1})
	}
	return t.bytes([]byte{0})
}

func (t tuple) texts(list []string) tuple {
	t = t.number(uint64(len(list)))
	for _, s := range list {
		t = t.text(s)
	}
	return t
}

func (t tuple) claims(list []Claim) tuple {
	t = t.number(uint64(len(list)))
	for _, c := range list {
		t = t.text(c.Name).text(c.Value)
	}
	return t
}

func (t tuple) options(list TargetOptions) tuple {
	t = t.number(uint64(len(list)))
	for _, o := range list {
		t = t.text(o.Name).text(o.Value)
	}
	return t
}
