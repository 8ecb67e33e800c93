// Package name validates the names of all objects, and parses references.
//
// A name is rejected unless it is already in canonical form. It is never trimmed or changed, so it
// is stored, authorized and audited byte for byte. This prevents attackers from bypassing access
// rules with a second spelling of a name, such as one with "..", "//", upper case or lookalike
// letters.
//
// Names of vaults, users, workloads, nodes and policies are lower-case ASCII. A path may contain
// the letters of one Unicode script, in normalization form C (NFC).
package name

import (
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Maximum lengths, in bytes unless stated otherwise.
const (
	MaxVault    = 64
	MaxUser     = 64
	MaxWorkload = 64 // without the vault
	MaxGroup    = 256
	MaxNode     = 64
	MaxPolicy   = 64
	MaxLease    = 64
	MaxPath     = 512
	MaxSegments = 16 // number of segments in a path
	MaxField    = 128
)

// ErrNotCanonical is wrapped by every validation error of this package.
var ErrNotCanonical = errors.New("not a canonical name")

// Error describes a rejected name, and says what to write instead.
type Error struct {
	What   string // kind of name: "vault name", "path", "field", …
	Input  string // rejected input; the Error method quotes and shortens it
	Reason string
}

func (e *Error) Error() string {
	return fmt.Sprintf("%s %s: %s", e.What, quote(e.Input), e.Reason)
}

func (e *Error) Unwrap() error { return ErrNotCanonical }

// quote escapes control characters and limits the length, because the input may be from an
// attacker.
func quote(s string) string {
	const most = 80
	if len(s) <= most {
		return fmt.Sprintf("%+q", s)
	}
	cut := most
	for cut > 0 && !utf8.RuneStart(s[cut]) {
		cut--
	}
	return fmt.Sprintf("%+q… (%d bytes)", s[:cut], len(s))
}

// Vault checks the name of a vault and returns it unchanged.
func Vault(s string) (string, error) { return label("vault name", s, MaxVault, "") }

// User checks the name of a user, without the "user/" prefix of a principal. '@' is allowed, so
// that an email address can be a user name.
func User(s string) (string, error) { return label("user name", s, MaxUser, "@") }

// Workload checks the name of a workload identity, VAULT/NAME.
func Workload(s string) (string, error) { return inVault("workload", s, MaxWorkload) }

// Node checks the name of a node, which is also its id in Raft.
func Node(s string) (string, error) { return label("node name", s, MaxNode, "") }

// Policy checks the name of a custom policy.
func Policy(s string) (string, error) { return label("policy name", s, MaxPolicy, "") }

// Lease checks the name of a lease role, without its vault.
func Lease(s string) (string, error) { return label("lease role", s, MaxLease, "") }

// label validates a short ASCII name, such as a vault name. The name must begin and end with a–z or
// 0–9. In between, it may also contain punctuation: '-', '_', '.' and the characters in `extra`.
// Two dots in a row are not allowed.
func label(what, s string, most int, extra string) (string, error) {
	reject := func(format string, args ...any) (string, error) {
		return "", &Error{What: what, Input: s, Reason: fmt.Sprintf(format, args...)}
	}
	switch {
	case s == "":
		return reject("is empty")
	case len(s) > most:
		return reject("is %d bytes long, at most %d are allowed", len(s), most)
	case strings.Contains(s, ".."):
		return reject("must not contain %q", "..")
	}
	for i := range len(s) {
		c := s[i]
		switch {
		case 'a' <= c && c <= 'z', '0' <= c && c <= '9':
		case 'A' <= c && c <= 'Z':
			return reject("has an upper-case letter at byte %d: use lower case", i)
		case c == '-' || c == '_' || c == '.' || strings.IndexByte(extra, c) >= 0:
			if i == 0 || i == len(s)-1 {
				return reject("must begin and end with a letter or digit, not %q", rune(c))
			}
		default:
			return reject("has a byte that is not allowed (0x%02x) at %d: use a–z, 0–9, '-', '_', '.'", c, i)
		}
	}
	return s, nil
}

// Field checks the name of one field of a secret. The name may contain ASCII letters of either
// case, digits, '-', '_' and '.', and also ':', '[' and ']', which .NET and Spring use for nested
// settings. It must not consist only of dots. It must not begin with '-', which a command line
// would read as a flag.
func Field(s string) (string, error) {
	reject := func(format string, args ...any) (string, error) {
		return "", &Error{What: "field", Input: s, Reason: fmt.Sprintf(format, args...)}
	}
	switch {
	case s == "":
		return reject("is empty")
	case len(s) > MaxField:
		return reject("is %d bytes long, at most %d are allowed", len(s), MaxField)
	case s[0] == '-':
		return reject("must not begin with '-'")
	case strings.Trim(s, ".") == "":
		return reject("must not consist of dots")
	}
	for i := range len(s) {
		c := s[i]
		if !isAlnum(c) && strings.IndexByte("-_.:[]", c) < 0 {
			return reject("has a byte that is not allowed (0x%02x) at %d: use letters, digits and any of -_.:[]", c, i)
		}
	}
	return s, nil
}

func isAlnum(c byte) bool {
	return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9'
}

// Issuer checks the name of an issuer of workload identities, such as JWTs or SPIFFE certificates.
func Issuer(s string) (string, error) { return label("issuer name", s, MaxPolicy, "") }

// Binding checks the name of a binding, VAULT/NAME. A binding maps the claims of a JWT to a
// workload of its vault.
func Binding(s string) (string, error) { return inVault("binding", s, MaxPolicy) }

// inVault validates the name VAULT/NAME of an object that belongs to a vault.
func inVault(what, s string, most int) (string, error) {
	if _, _, err := cutVault(what, s, most); err != nil {
		return "", err
	}
	return s, nil
}

// cutVault is like inVault, but returns the two parts. Both are empty after an error.
func cutVault(what, s string, most int) (vault, rest string, err error) {
	vault, rest, ok := strings.Cut(s, "/")
	if !ok {
		return "", "", &Error{What: what, Input: s, Reason: "must be VAULT/NAME"}
	}
	if _, err := Vault(vault); err != nil {
		return "", "", err
	}
	if _, err := label(what+" name", rest, most, ""); err != nil {
		return "", "", err
	}
	return vault, rest, nil
}

// VaultOf returns the vault of a name of the form VAULT/NAME.
func VaultOf(s string) string {
	vault, _, _ := strings.Cut(s, "/")
	return vault
}

// Group checks the name of a group of the single sign-on provider. The provider chooses these
// names, so they may contain any printable characters, but must not begin or end with a space.
func Group(s string) (string, error) {
	if s == "" || len(s) > MaxGroup || s != strings.TrimSpace(s) || !utf8.ValidString(s) ||
		strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return "", &Error{What: "group", Input: s, Reason: fmt.Sprintf("must be 1 to %d bytes of printable text", MaxGroup)}
	}
	return s, nil
}

// Sink checks the name of an audit sink.
func Sink(s string) (string, error) { return label("sink name", s, MaxPolicy, "") }
