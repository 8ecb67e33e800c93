package sharefile

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age"
	"filippo.io/age/armor"
)

func TestShareOfAnotherKeyHolder(t *testing.T) {
	anna, errAnna := age.GenerateHybridIdentity()
	ben, errBen := age.GenerateHybridIdentity()
	if err := errors.Join(errAnna, errBen); err != nil {
		t.Fatal(err)
	}
	var file bytes.Buffer
	armored := armor.NewWriter(&file)
	w, err := age.Encrypt(armored, anna.Recipient())
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "share-1.age")
	if err := errors.Join(w.Close(), armored.Close(), os.WriteFile(path, file.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	if _, err := Read(path, []age.Identity{ben}); err == nil || !strings.Contains(err.Error(), "another key holder") {
		t.Errorf("got %v", err)
	}
}
