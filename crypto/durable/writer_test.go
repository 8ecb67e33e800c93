package durable_test

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"github.com/hizo/hizo/crypto/durable"
)

// syncs is a fake file that records its size each time Sync is called.
type syncs struct {
	bytes.Buffer
	at  []int
	err error
}

func (s *syncs) Sync() error {
	s.at = append(s.at, s.Len())
	return s.err
}

func TestWriterSyncsInSteps(t *testing.T) {
	var f syncs
	w := durable.NewWriter(&f, 4)
	for _, part := range []string{"abc", "", "d", "efghijklm", "n"} {
		if n, err := w.Write([]byte(part)); n != len(part) || err != nil {
			t.Fatalf("%q: %d, %v", part, n, err)
		}
	}
	if f.String() != "abcdefghijklmn" || !slices.Equal(f.at, []int{4, 8, 12}) {
		t.Errorf("%q, synced at %v", f.String(), f.at)
	}
	f.err = errors.New("the disk failed")
	if n, err := w.Write([]byte("opqrstuvw")); n != 2 || !errors.Is(err, f.err) {
		t.Errorf("after a failed sync: %d, %v", n, err)
	}
}
