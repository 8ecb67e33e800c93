package postgres

import (
	"encoding/base64"
	"testing"

	"github.com/hizo/hizo/crypto/secret"
)

// TestVerifier checks the example of RFC 7677, section 3.
func TestVerifier(t *testing.T) {
	salt, err := base64.StdEncoding.DecodeString("W22ZaJ0SNY7soEsUEjb6gQ==")
	if err != nil {
		t.Fatal(err)
	}
	got, err := verifier(secret.Copy([]byte("pencil")), scramSalt{salt, 4096})
	if err != nil ||
		got != "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=" {
		t.Error(got, err)
	}
}

func TestSalts(t *testing.T) {
	id := [16]byte{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16}
	for _, m := range []mark{markApplied, markUndone, markRetired} {
		salt := markedSalt(id, m)
		got, mark := readSalt(salt)
		if mark != m || got != [12]byte(id[:12]) || len(salt) != 16 {
			t.Errorf("mark %c: %x %c", m, got, mark)
		}
		for i := range salt {
			salt[i] ^= 1
			if _, mark := readSalt(salt); mark != markNone {
				t.Errorf("mark %c: byte %d may change", m, i)
			}
			salt[i] ^= 1
		}
		if _, mark := readSalt(salt[:15]); mark != markNone {
			t.Error("a short salt is ours")
		}
	}
}
