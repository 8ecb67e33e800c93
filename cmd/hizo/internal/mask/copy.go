package mask

import (
	"errors"
	"io"
	"math"
	"time"

	"github.com/hizo/hizo/api/name/spelling"
)

// continuationWait is how long Copy waits for the rest of a value that may have been interrupted.
const continuationWait = 500 * time.Millisecond

// Copy masks r and writes it to w, until r ends or an error occurs.
//
// Unlike a bare Masker, Copy does not hold back a complete line or a prompt until more output
// arrives. If the text before an interruption matches fewer than 4 bytes of a value, it is written
// at once, and otherwise after 500 ms without output. The rest of the value is masked in any case.
func (s *Set) Copy(w io.Writer, r io.Reader) error {
	m := s.Masker(w)
	// If this write fails, the next one reports the error.
	idle := time.AfterFunc(continuationWait, func() { _ = m.releaseBelow(math.MaxInt32) })
	defer idle.Stop()
	buf := make([]byte, 32<<10)
	defer clear(buf)
	for {
		n, readErr := r.Read(buf)
		idle.Stop()
		_, err := m.Write(buf[:n])
		if err == nil && n < len(buf) { // after a full buffer, more output is probably waiting
			err = m.releaseBelow(spelling.MinLen)
		}
		if err != nil || readErr == io.EOF {
			return errors.Join(err, m.Close())
		} else if readErr != nil {
			return errors.Join(readErr, m.Close())
		}
		idle.Reset(continuationWait)
	}
}
