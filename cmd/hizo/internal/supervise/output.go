package supervise

import (
	"io"
	"os"

	"github.com/hizo/hizo/cmd/hizo/internal/child"
)

// masked wraps the `out` file in a writer that hides the secret values in cmd.Masks. It also
// returns a function that closes the writer.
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
