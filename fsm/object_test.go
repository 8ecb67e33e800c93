package fsm

import "testing"

// Apply compares the index of every object that a read set names. So each of these types must have
// an index.
func TestReadableObjectsAreIndexed(t *testing.T) {
	for name, kind := range stored {
		if _, ok := kind.object.(indexed); kind.readable && !ok {
			t.Errorf("read sets may name %s, and %T does not know its last change", name, kind.object)
		}
	}
}
