package fsm

import (
	"slices"
	"testing"
)

// Apply checks each object in Command.Reads by comparing the Raft index of its last change. So each
// type that may be listed there (storedKind.readable) must implement the `indexed` interface.
func TestReadableObjectsAreIndexed(t *testing.T) {
	for name, kind := range stored {
		if _, ok := kind.object.(indexed); kind.readable && !ok {
			t.Errorf("read sets may name %s, and %T does not know its last change", name, kind.object)
		}
	}
}

// Every stored type must have a grantClass. When a user is disabled, Hizo uses these classes to
// list the objects through which that user has granted access.
func TestEveryStoredTypeIsClassified(t *testing.T) {
	for name, kind := range stored {
		_, hasMAC := kind.object.(MACed)
		_, namesAuthor := kind.object.(authored)
		hasOrigin := slices.Contains([]string{"secretid", "certificate", "jointoken"}, name)
		switch {
		case kind.grant == 0:
			t.Errorf("%s: set storedKind.grant: does it grant access or send data away?", name)
		case kind.grant == grantOfEditors && !hasMAC:
			t.Errorf("%s: Apply can't detect changes, because %T is not MACed", name, kind.object)
		case (kind.grant == grantOfCreator) != (namesAuthor || hasOrigin):
			t.Errorf("%s: exactly the grantOfCreator types implement authored or have an Origin", name)
		}
	}
}
