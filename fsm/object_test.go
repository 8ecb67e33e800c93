package fsm

import "testing"

// Apply compares the Raft index of every object in a read set, so each readable type must implement
// indexed.
func TestReadableObjectsAreIndexed(t *testing.T) {
	for name, kind := range stored {
		if _, ok := kind.object.(indexed); kind.readable && !ok {
			t.Errorf("read sets may name %s, and %T does not know its last change", name, kind.object)
		}
	}
}
