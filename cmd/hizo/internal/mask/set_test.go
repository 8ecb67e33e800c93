package mask_test

import (
	"bytes"
	"io"
	"strings"
	"testing"

	"github.com/hizo/hizo/cmd/hizo/internal/mask"
)

func TestSetChangesInTheMiddleOfAValue(t *testing.T) {
	for in, want := range map[string]string{"<hunter-one>": "<****>", "<hunte\n  r-one>": "<****\n  ****>"} {
		for at := range len(in) {
			var set mask.Set
			var out strings.Builder
			set.Put("A", []byte("hunter-one"))
			m := set.Masker(&out)
			_, _ = io.WriteString(m, in[:at])
			set.Put("A", []byte("another"), []byte("hunter-two"))
			_, _ = io.WriteString(m, in[at:]+" hunter-two")
			if err := m.Close(); err != nil || out.String() != want+" ****" {
				t.Errorf("changed after %q: got %q, %v", in[:at], out.String(), err)
			}
		}
	}
}

func TestSetDropsOnlyTheOldestReplacedValues(t *testing.T) {
	var set mask.Set
	set.Put("A", []byte("current"))
	for _, v := range []string{"again", "oldest", "again", "removed"} {
		set.Put("B", []byte(v))
	}
	set.Remove([]byte("removed"))
	large := bytes.Repeat([]byte("x"), 256<<10-len("again"))
	set.Put("B", large)
	set.Put("B", []byte("newest"))
	set.Remove(large) // its patterns are slow to build
	var out strings.Builder
	err := set.Copy(&out, strings.NewReader("current oldest again removed newest"))
	if want := "**** oldest **** removed ****"; err != nil || out.String() != want {
		t.Errorf("got %q, %v, want %q", out.String(), err, want)
	}
}
