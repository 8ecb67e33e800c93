package mariadb

import (
	"bytes"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"filippo.io/edwards25519"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/secret"
)

// Names of the password authentication plugins. All of them let Hizo set a hash instead of the
// password. The password then never appears in a statement log, and MySQL's password validation and
// history checks do not apply.
const (
	pluginNative  = "mysql_native_password"
	pluginEd25519 = "ed25519" // needs MariaDB 10.1.22 or later, with the auth_ed25519 plugin installed

	pluginCachingSHA2 = "caching_sha2_password" // MySQL's default
	pluginSHA256      = "sha256_password"       // MySQL, deprecated
)

// passwordRule returns the authentication rule for a password. The number of rounds applies to
// caching_sha2_password only, and is adjusted to the range that MySQL allows.
func passwordRule(plugin string, password secret.Bytes, rounds int) authRule {
	salt := string(target.NewPassword(20).Reveal())
	switch plugin {
	case pluginEd25519:
		return authRule{plugin, ed25519Hash(password)}
	case pluginCachingSHA2:
		thousands := min(max(rounds, defaultRounds)/1000, 0xFFF)
		return authRule{plugin, fmt.Sprintf("$A$%03X$%s%s", thousands, salt, sha256Crypt(password, salt, thousands*1000))}
	case pluginSHA256:
		return authRule{plugin, "$5$" + salt + "$" + sha256Crypt(password, salt, defaultRounds)}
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

// defaultRounds is the default number of rounds of SHA-crypt, and the minimum that MySQL allows.
const defaultRounds = 5000

// sha256CryptFormat matches the hashes of caching_sha2_password ($A$, the rounds in thousands, $,
// salt and digest) and of sha256_password ($5$, salt, $ and digest).
var sha256CryptFormat = regexp.MustCompile(`(?s)^\$(?:A\$([[:xdigit:]]{3})|5)\$(.{20})\$?(.{43})$`)

// maxCryptPassword is the length in bytes of the longest password that MySQL accepts for these
// hashes. Hashing a much longer one could take hours, and cannot be canceled.
const maxCryptPassword = 256

func matchesSHA256Crypt(hash string, password secret.Bytes) bool {
	parts := sha256CryptFormat.FindStringSubmatch(hash)
	if parts == nil || password.Len() > maxCryptPassword {
		return false
	}
	rounds := defaultRounds
	if thousands, err := strconv.ParseInt(parts[1], 16, 0); err == nil {
		rounds = int(thousands) * 1000
	}
	return parts[3] == sha256Crypt(password, parts[2], rounds)
}

// sha256Crypt returns the encoded digest defined in Ulrich Drepper's "Unix crypt using SHA-256 and
// SHA-512". Existing libraries cannot be used: they truncate the salt to 16 bytes, as that
// specification requires, but MySQL uses 20-byte salts.
func sha256Crypt(password secret.Bytes, saltText string, rounds int) string {
	key, salt, h := password.Reveal(), []byte(saltText), sha256.New()
	digest := func(times int, parts ...[]byte) []byte {
		h.Reset()
		for range times {
			for _, part := range parts {
				h.Write(part)
			}
		}
		return h.Sum(nil)
	}
	extend := func(b []byte, size int) []byte { return bytes.Repeat(b, size/len(b)+1)[:size] }

	alternate := digest(1, key, salt, key)
	parts := [][]byte{key, salt, extend(alternate, len(key))}
	for n := len(key); n > 0; n >>= 1 {
		parts = append(parts, [][]byte{key, alternate}[n&1])
	}
	sum := digest(1, parts...)
	p, s := extend(digest(len(key), key), len(key)), extend(digest(16+int(sum[0]), salt), len(salt))
	defer clear(p)
	for i := range rounds {
		round := [4][]byte{sum, nil, nil, p}
		if i%2 != 0 {
			round[0], round[3] = p, sum
		}
		if i%3 != 0 {
			round[1] = s
		}
		if i%7 != 0 {
			round[2] = p
		}
		sum = digest(1, round[:]...)
	}

	// The encoding takes three bytes at a time in a fixed order, least significant bits first.
	const alphabet = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
	var text []byte
	encode := func(bits, characters int) {
		for i := range characters {
			text = append(text, alphabet[bits>>(6*i)&63])
		}
	}
	for i := range 10 {
		encode(int(sum[21*i%30])<<16|int(sum[(21*i+10)%30])<<8|int(sum[(21*i+20)%30]), 4)
	}
	encode(int(sum[31])<<8|int(sum[30]), 3)
	return string(text)
}
