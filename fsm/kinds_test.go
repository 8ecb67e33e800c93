package fsm

import (
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Every type with an apply method must be in the table of commands and have a unique number. Its
// apply method must return an outcome regardless of the stored state.
func TestTableOfKinds(t *testing.T) {
	s, err := Open(Options{Dir: "state", FS: vfs.NewMem()})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if len(kindByNumber) != len(kinds) || len(kindByBody) != len(kinds) {
		t.Fatalf("%d kinds have %d numbers and %d types", len(kinds), len(kindByNumber), len(kindByBody))
	}
	listed := ""
	for i := range kinds {
		k := &kinds[i]
		if i > 0 && k.Number <= kinds[i-1].Number || k.Since > HighestLevel {
			t.Errorf("kind %d is out of order, or of a level to come", k.Number)
		}
		if k.Action != "" && k.Unaudited || k.NoReplay && k.NoDedup {
			t.Errorf("kind %d contradicts itself: %+v", k.Number, *k)
		}
		if k.Body == nil {
			continue
		}
		listed += reflect.TypeOf(k.Body).Elem().Name() + " "
		tx := newTx(s, 1, 1)
		tx.overlay = map[string]object{ObjCluster: &Cluster{ID: [16]byte{1}}, ObjVoters: &voters{}}
		tx.record, tx.first = record{cmd: Command{Body: k.newBody()}, kind: k}, true
		if out := tx.cmd.Body.apply(tx); out.Code == 0 {
			t.Errorf("kind %d has no outcome", k.Number)
		}
	}
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(
			`(?m)^func \((?:\w+ )?\*(\w+)\) apply\((?:t )?\*tx\)`).FindAllSubmatch(source, -1) {
			if name := string(m[1]); !strings.Contains(" "+listed, " "+name+" ") {
				t.Errorf("%s: %s has rules, and no line in the table of kinds", file, name)
			}
		}
	}
}
