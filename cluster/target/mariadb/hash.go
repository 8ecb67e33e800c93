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

// Plugins of MariaDB that check passwords. Both accept the stored form in place of the password. So the password itself reaches
// neither the server nor its log.
const (
	pluginNative  = "mysql_native_password"
	pluginEd25519 = "ed25519" // since 10.1.22, where the plugin auth_ed25519 is installed
)

// passwordRule makes the rule that the server stores for a password.
func passwordRule(plugin string, password secret.Bytes) authRule {
	if plugin == pluginEd25519 {
		return authRule{plugin, ed25519Hash(password)}
	}
	return authRule{plugin, nativeHash(password)}
}

// nativeHash returns "*" and SHA-1(SHA-1(password)) in hexadecimal. Somebody who knows this stored form and has recorded a
// login on the wire can log in, so the connection needs TLS.
func nativeHash(password secret.Bytes) string {
	inner := sha1.Sum(password.Reveal())
	outer := sha1.Sum(inner[:])
	return "*" + strings.ToUpper(hex.EncodeToString(outer[:]))
}

// ed25519Hash returns a public key in base64 without padding. Its secret scalar is made from the password as RFC 8032, section
// 5.1.5, makes it from a seed.
func ed25519Hash(password secret.Bytes) string {
	digest := sha512.Sum512(password.Reveal())
	scalar, err := edwards25519.NewScalar().SetBytesWithClamping(digest[:32])
	if err != nil {
		panic(err) // cannot happen: the length is 32
	}
	return base64.RawStdEncoding.EncodeToString(new(edwards25519.Point).ScalarBaseMult(scalar).Bytes())
}
