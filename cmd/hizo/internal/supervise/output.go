package supervise

import (
	"io"
	"os"

	"github.com/hizo/hizo/cmd/hizo/internal/child"
)

// masked returns a writer to out that masks the same values as the command's own output, and a
// function that closes it.
func masked(cmd child.Command, out *os.File) (io.Writer, func()) {
	if cmd.Masks == nil || out == nil {
		if out == nil {
			return io.Discard, func() {}
		}
		return out, func() {}
	}
	m := cmd.Masks.Masker(out)
	return m, func() { _ = m.Close() }
}
