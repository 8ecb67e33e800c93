// Package requestid generates request IDs, which are idempotency keys: a change that is retried
// with the same ID takes effect only once.
package requestid

import (
	"encoding/binary"
	"time"

	"github.com/google/uuid"
)

// New returns a UUIDv7 (RFC 9562, section 5.7) with the current time, as 36 characters.
//
// It does not use uuid.NewV7, whose timestamps never decrease within a process. If the system clock
// was ahead and is then corrected, NewV7 would keep producing future timestamps, and the cluster
// would reject those IDs.
func New() string {
	id := uuid.New()
	var now [8]byte
	binary.BigEndian.PutUint64(now[:], uint64(time.Now().UnixMilli()))
	copy(id[:6], now[2:])
	id[6] = id[6]&0x0f | 7<<4 // version
	return id.String()
}
