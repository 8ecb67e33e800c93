// Package aad encodes additional authenticated data (AAD): the context that a ciphertext, a MAC or
// a commitment is bound to. A ciphertext does not decrypt in any other context.
//
// The context is encoded as a tuple: a domain followed by any number of fields. The domain is a
// string that names the purpose, for example "hizo/value/v1". Each item is preceded by its length
// as 4 bytes, big endian, so two different tuples never encode to the same bytes.
//
//	tuple  = item(domain) item(field 1) … item(field n)
//	item x = uint32(len(x)) x
package aad

import "encoding/binary"

// Tuple returns the encoding of domain and fields. Each item must be shorter than 4 GiB.
func Tuple(domain string, fields ...[]byte) []byte {
	n := 4 + len(domain)
	for _, f := range fields {
		n += 4 + len(f)
	}
	b := AppendString(make([]byte, 0, n), domain)
	for _, f := range fields {
		b = AppendBytes(b, f)
	}
	return b
}

// AppendBytes appends one field to b, preceded by the field's length (4 bytes, big endian). To
// start a tuple, first call AppendString(buf, domain).
func AppendBytes(b, field []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(len(field)))
	return append(b, field...)
}

// AppendString is like AppendBytes, but takes a string.
func AppendString(b []byte, field string) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(len(field)))
	return append(b, field...)
}

// AppendUint64 appends v as a field of 8 big-endian bytes.
func AppendUint64(b []byte, v uint64) []byte {
	b = binary.BigEndian.AppendUint32(b, 8)
	return binary.BigEndian.AppendUint64(b, v)
}

// AppendUint32 appends v as a field of 4 big-endian bytes.
func AppendUint32(b []byte, v uint32) []byte {
	b = binary.BigEndian.AppendUint32(b, 4)
	return binary.BigEndian.AppendUint32(b, v)
}

// AppendByte appends v as a field of 1 byte.
func AppendByte(b []byte, v byte) []byte {
	b = binary.BigEndian.AppendUint32(b, 1)
	return append(b, v)
}
