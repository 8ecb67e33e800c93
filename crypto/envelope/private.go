package envelope

import (
	"encoding/binary"
	"errors"
	"maps"
	"net/netip"
	"slices"

	"github.com/hizo/hizo/crypto/aad"
)

// PrivatePart is the plaintext of an audit record's encrypted part, which only auditors can read.
// SealAudit salts and encrypts it in this encoding:
//
//	format(1) uvarint(len) address uvarint(len) reason request(16)
//	uvarint(count) { uvarint(len) key uvarint(len) value } × count, keys ascending
type PrivatePart struct {
	Addr    netip.Addr
	Reason  string
	Request [16]byte
	Claims  map[string]string
}

const privateFormat = 1

var errPrivatePart = errors.New("malformed encrypted part of an audit record")

func appendText[T string | []byte](b []byte, s T) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// AppendPrivatePart appends the encoding of a PrivatePart to b. The address may be the zero Addr.
// The `claims` argument must be a result of EncodeClaims.
func AppendPrivatePart(b []byte, addr netip.Addr, reason string, request [16]byte, claims []byte) []byte {
	b = append(b, privateFormat)
	var text [64]byte
	b = appendText(b, addr.AppendTo(text[:0]))
	b = appendText(b, reason)
	b = append(b, request[:]...)
	return append(b, claims...)
}

// EncodeClaims encodes claims for AppendPrivatePart, sorted by key. A nil map is valid.
func EncodeClaims(claims map[string]string) []byte {
	b := binary.AppendUvarint(nil, uint64(len(claims)))
	for _, k := range slices.Sorted(maps.Keys(claims)) {
		b = appendText(appendText(b, k), claims[k])
	}
	return b
}

// DecodePrivatePart decodes a result of AppendPrivatePart. It returns an error if b is truncated,
// or has trailing bytes, an unknown format or an invalid address.
func DecodePrivatePart(b []byte) (PrivatePart, error) {
	fail := func() (PrivatePart, error) { return PrivatePart{}, errPrivatePart }
	next := func() (string, bool) {
		n, used := binary.Uvarint(b)
		if used <= 0 || n > uint64(len(b)-used) {
			return "", false
		}
		s := string(b[used : used+int(n)])
		b = b[used+int(n):]
		return s, true
	}
	if len(b) == 0 || b[0] != privateFormat {
		return fail()
	}
	b = b[1:]
	var p PrivatePart
	addr, ok := next()
	if !ok {
		return fail()
	}
	if addr != "" && addr != "invalid IP" { // a record that aggregates many clients has no address
		var err error
		if p.Addr, err = netip.ParseAddr(addr); err != nil {
			return fail()
		}
	}
	if p.Reason, ok = next(); !ok {
		return fail()
	}
	if len(b) < len(p.Request) {
		return fail()
	}
	b = b[copy(p.Request[:], b):]
	count, used := binary.Uvarint(b)
	if used <= 0 || count > uint64(len(b))/2 {
		return fail()
	}
	b = b[used:]
	p.Claims = make(map[string]string, count)
	for range count {
		k, ok1 := next()
		v, ok2 := next()
		if !ok1 || !ok2 {
			return fail()
		}
		p.Claims[k] = v
	}
	if len(b) != 0 {
		return fail()
	}
	return p, nil
}

// AuditBind encodes the public fields of an audit record as AAD for SealAudit and OpenAudit. As a
// result, a ciphertext cannot be moved to a record with another principal, action or resource.
func AuditBind(principal, action, resource string) []byte {
	b := aad.AppendString(make([]byte, 0, 12+len(principal)+len(action)+len(resource)), principal)
	b = aad.AppendString(b, action)
	return aad.AppendString(b, resource)
}
