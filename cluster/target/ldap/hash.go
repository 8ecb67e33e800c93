package ldap

import (
	"crypto/hmac"
	"crypto/md5"
	"crypto/rand"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/base64"
	"hash"
	"regexp"
	"strings"

	"github.com/hizo/hizo/crypto/secret"
)

// hashSchemes are the forms of userPassword that we can compare with a password:
// {SCHEME}base64(hash(password, salt), salt). The notation is that of RFC 2307, section 5.3.
var hashSchemes = map[string]func() hash.Hash{
	"MD5": md5.New, "SMD5": md5.New, "SHA": sha1.New, "SSHA": sha1.New, "SHA256": sha256.New, "SSHA256": sha256.New,
	"SHA384": sha512.New384, "SSHA384": sha512.New384, "SHA512": sha512.New, "SSHA512": sha512.New,
}

var schemePattern = regexp.MustCompile(`^\{([\w-]+)\}(.*)$`)

func salted(h hash.Hash, password secret.Bytes, salt []byte) []byte {
	h.Write(password.Reveal())
	h.Write(salt)
	return append(h.Sum(nil), salt...)
}

// hashPassword returns a salted hash in the format of userPassword.
func hashPassword(scheme string, password secret.Bytes) string {
	salt := make([]byte, 8)
	rand.Read(salt)
	return "{" + scheme + "}" + base64.StdEncoding.EncodeToString(salted(hashSchemes[scheme](), password, salt))
}

// matchPassword compares a password with the stored userPassword values. It returns the values that
// match, and the values that it cannot check because their hash scheme is unsupported, such as
// {ARGON2}.
func matchPassword(values []string, password secret.Bytes) (same, unknown []string) {
	for _, value := range values {
		stored, want := []byte(value), password.Reveal()
		if parts := schemePattern.FindStringSubmatch(value); parts != nil {
			newHash := hashSchemes[strings.ToUpper(parts[1])]
			decoded, err := base64.StdEncoding.DecodeString(parts[2])
			if newHash == nil || err != nil || len(decoded) < newHash().Size() {
				unknown = append(unknown, value)
				continue
			}
			stored, want = decoded, salted(newHash(), password, decoded[newHash().Size():])
		}
		if hmac.Equal(stored, want) {
			same = append(same, value)
		}
	}
	return same, unknown
}
