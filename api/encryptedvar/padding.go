package encryptedvar

import (
	"encoding/binary"

	"github.com/hizo/hizo/crypto/secret"
)

// A value and its length prefix are padded to 256, 512, 1024, 2048 or 4096 bytes, or to a multiple
// of 4096. Typical passwords and tokens therefore have ciphertexts of the same size.
const (
	minPadded  = 256
	padStep    = 4096
	lengthSize = 4
	maxPadded  = (MaxValue + lengthSize + padStep - 1) / padStep * padStep
)

func padded(n int) int {
	size := minPadded
	for size < n && size < padStep {
		size *= 2
	}
	if size >= n {
		return size
	}
	return (n + padStep - 1) / padStep * padStep
}

// pad builds the plaintext: the HPKE info, the length of the value, the value, and zero padding.
func pad(info []byte, value secret.Bytes) secret.Bytes {
	b := make([]byte, len(info)+padded(lengthSize+value.Len()))
	n := copy(b, info)
	binary.BigEndian.PutUint32(b[n:], uint32(value.Len()))
	copy(b[n+lengthSize:], value.Reveal())
	return secret.New(b)
}

// unpad extracts the value from the part of the plaintext after the HPKE info. It accepts only the
// exact output of pad.
func unpad(b []byte) (secret.Bytes, error) {
	if len(b) < lengthSize {
		return secret.Bytes{}, ErrOpen
	}
	n := binary.BigEndian.Uint32(b)
	if n > MaxValue || len(b) != padded(lengthSize+int(n)) {
		return secret.Bytes{}, ErrOpen
	}
	end := lengthSize + int(n)
	for _, zero := range b[end:] {
		if zero != 0 {
			return secret.Bytes{}, ErrOpen
		}
	}
	return secret.Copy(b[lengthSize:end]), nil
}
