package mariadb

import (
	"crypto/sha1"
	"crypto/sha512"
	"encoding/base64"
	"encoding/hex"
	"strings"

	"filippo.io/edwards25519"

	"github.com/hizo/hizo/crypto/secret"
)

// MariaDB's password plugins. Both accept a hash instead of the password, so the password itself
// reaches neither the server nor its log.
const (
	pluginNative  = "mysql_native_password"
	pluginEd25519 = "ed25519" // needs MariaDB 10.1.22 or later, with the auth_ed25519 plugin installed
)

// passwordRule returns the authentication rule for a password.
func passwordRule(plugin string, password secret.Bytes) authRule {
	if plugin == pluginEd25519 {
		return authRule{plugin, ed25519Hash(password)}
	}
	return authRule{plugin, nativeHash(password)}
}

// nativeHash returns "*" followed by SHA-1(SHA-1(password)) in hexadecimal. An attacker who knows
// this hash and has captured a login can log in, so the connection needs TLS.
func nativeHash(password secret.Bytes) string {
	inner := sha1.Sum(password.Reveal())
	outer := sha1.Sum(inner[:])
	return "*" + strings.ToUpper(hex.EncodeToString(outer[:]))
}

// ed25519Hash returns what the ed25519 plugin stores for a password: a public key in unpadded
// base64. The key is derived as in RFC 8032, section 5.1.5, with the password as the seed.
func ed25519Hash(password secret.Bytes) string {
	digest := sha512.Sum512(password.Reveal())
	scalar, err := edwards25519.NewScalar().SetBytesWithClamping(digest[:32])
	if err != nil {
		panic(err) // cannot happen: the length is 32
	}
	return base64.RawStdEncoding.EncodeToString(new(edwards25519.Point).ScalarBaseMult(scalar).Bytes())
}
