package overlay

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/hizo/hizo/chaos/probe"
)

// Every edit must match the source, and every failpoint must be inserted by an edit. Otherwise a
// fault would silently never happen.
func TestEditsFit(t *testing.T) {
	if _, err := Write(filepath.Join("..", ".."), t.TempDir(), Probes); err != nil {
		t.Error(err)
	}
	var all strings.Builder
	for _, e := range Probes {
		all.WriteString(e.New)
	}
	for _, point := range probe.Points {
		if strings.HasPrefix(point, "rotation/") {
			continue // rotation failpoints are hit through the rotation engine's hook
		}
		if !strings.Contains(all.String(), hit(point)) {
			t.Errorf("no edit puts %s in", point)
		}
	}
}
