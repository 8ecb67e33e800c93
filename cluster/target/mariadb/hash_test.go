package mariadb

import (
	"reflect"
	"testing"

	"github.com/hizo/hizo/crypto/secret"
)

// TestHashes compares hashes with those of a real server (SELECT PASSWORD('...')).
func TestHashes(t *testing.T) {
	if got := nativeHash(secret.Copy([]byte("password"))); got != "*2470C0C06DEE42FD1618BB99005ADCA2EC9D1E19" {
		t.Error(got)
	}
	if got := ed25519Hash(secret.Copy([]byte("secret"))); got != "ZIgUREUg5PVgQ6LskhXmO+eZLS0nC8be6HPjYWR4YJY" {
		t.Error(got)
	}
}

func TestRules(t *testing.T) {
	for text, want := range map[string][]authRule{
		`{"plugin":"mysql_native_password","authentication_string":"*A","access":0}`: {
			{"mysql_native_password", "*A"},
		},
		`{"plugin":"p","authentication_string":"a","auth_or":[{}]}`: {{"p", "a"}},
		`{"plugin":"p","authentication_string":"a","auth_or":[{},{"plugin":"q","authentication_string":"b"}]}`: {
			{"p", "a"}, {"q", "b"},
		},
		`{"plugin":"p","authentication_string":"a","auth_or":[{"plugin":"unix_socket"},{}]}`: {
			{"unix_socket", ""}, {"p", "a"},
		},
	} {
		if got, err := parseRules([]byte(text)); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %q %v", text, got, err)
		}
	}
}

func FuzzRules(f *testing.F) {
	f.Add([]byte(
		`{"plugin":"p","authentication_string":"a","auth_or":[{},{"plugin":"q","authentication_string":"b"}]}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		if rules, err := parseRules(text); err == nil && len(rules) == 0 {
			t.Fatal("an account without any way in")
		}
	})
}
