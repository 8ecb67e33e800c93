package mariadb

import (
	"reflect"
	"strings"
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

// TestSHA256Crypt compares digests with those of `openssl passwd -5 -salt saltstring`. MySQL's
// longer salts are covered by the tests that run against a MySQL server.
func TestSHA256Crypt(t *testing.T) {
	for password, want := range map[string]string{
		strings.Repeat("p", 1):   "bHDezQ11.kGpMEJnAYcLH3GbJx50MyBJhhBEEKwts0/",
		strings.Repeat("p", 32):  "yqJNhK2BWr/oslLyF3.DSMU8ECg4cunGgVzluUBrbXB",
		strings.Repeat("p", 33):  "7dnjUKOgmew7AqBqQizpwlVeJGXqdGS70vuej.2DXpB",
		strings.Repeat("p", 128): "O4pLYgxulsR.26j.IUx6dOEDGENlik0IS/1Q5O3J.Z9",
	} {
		if got := sha256Crypt(secret.Copy([]byte(password)), "saltstring", defaultRounds); got != want {
			t.Errorf("%s: %s", password, got)
		}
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

func TestLongPasswordsAreNotHashed(t *testing.T) {
	for length, want := range map[int]bool{maxCryptPassword: true, maxCryptPassword + 1: false} {
		password := secret.Copy([]byte(strings.Repeat("p", length)))
		if matchesSHA256Crypt(passwordRule(pluginCachingSHA2, password, 0).Auth, password) != want {
			t.Errorf("%d bytes: want %t", length, want)
		}
	}
}
