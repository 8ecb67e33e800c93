// Package requestid generates the IDs that make a retried change take effect once.
package requestid

import (
	"encoding/binary"
	"time"

	"github.com/google/uuid"
)

// New returns a UUIDv7 (RFC 9562, section 5.7) with the current time, as 36 characters.
//
// It does not use uuid.NewV7, whose timestamps never go back within a process. After a clock that
// was ahead has been corrected, the cluster would reject those IDs as coming from the future.
func New() string {
	id := uuid.New()
	var now [8]byte
	binary.BigEndian.PutUint64(now[:], uint64(time.Now().UnixMilli()))
	copy(id[:6], now[2:])
	id[6] = id[6]&0x0f | 7<<4 // version
	return id.String()
}
