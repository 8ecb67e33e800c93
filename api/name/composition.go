package name

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/hizo/hizo/crypto/lazyregexp"
)

// Composition is a text with references in braces, such as
//
//	postgres://{hizo://ml/pg#username}:{hizo://ml/pg#password}@db/iris
//
// Each substituted value is escaped to suit the surrounding text, such as a URL or JSON. The form
// {REFERENCE|QUOTING} selects the escaping explicitly.
type Composition struct {
	Text  string
	Parts []Part
}

// Part is one reference of a Composition. Either Ref or Lease is set.
type Part struct {
	Ref     *Reference
	Lease   *LeaseReference
	quoting Quoting
	from    int // byte range of the reference in the text, including its braces
	to      int
}

func (p Part) String() string {
	if p.Ref != nil {
		return p.Ref.String()
	}
	return p.Lease.String()
}

// HasReference reports whether s contains the scheme of a reference, such as "hizo://". The
// reference may be invalid.
func HasReference(s string) bool {
	return strings.Contains(s, Scheme) || strings.Contains(s, LeaseScheme) || strings.Contains(s, ConnectScheme)
}

// HasMistypedReference reports whether s contains a text that resembles a reference but is none, such
// as hizo:/ml/db#password. The text may be intended, so callers only warn.
func HasMistypedReference(s string) bool {
	return slices.ContainsFunc(almostReference().FindAllStringSubmatch(s, -1), func(m []string) bool {
		return m[1] == "" && !HasReference(m[0])
	})
}

// almostReference matches any spelling of a scheme. The first group marks a call of an OmegaConf
// resolver. A volume such as hizo:/var/lib/hizo does not match, because it names no field.
var almostReference = lazyregexp.New(
	`(?i)(\$\{)?hizo([\w-]*://|[-_]?connect:/|([-_]?lease)?(:/*|//)[\w.-]+/[\w./-]+#)\w`)

// almostBraced matches the start of a reference in braces, in any spelling.
var almostBraced = lazyregexp.New(`(?i)\{hizo[\w-]*(:/|//|:[\w.-]+/)`)

// IsComposition reports whether s contains a reference but does not start with one. It does not
// validate s.
func IsComposition(s string) bool { return HasReference(s) && !beginsAsReference(s) }

func beginsAsReference(s string) bool {
	return IsReference(s) || IsLeaseReference(s) || IsConnectReference(s)
}

// References returns the references in s, in canonical form. The text s is either a single
// reference or a Composition.
func References(s string) (list []string) {
	if beginsAsReference(s) {
		return []string{s}
	}
	for _, m := range braced().FindAllStringSubmatch(s, -1) {
		list = append(list, m[1])
	}
	return list
}

var braced = lazyregexp.New(`\{(hizo(?:-lease)?://[^{}|]*)(\|[^{}]*)?\}`)

// ParseComposition parses a Composition. A reference outside of braces is an error, because it
// would never be replaced by its value. All errors wrap ErrNotCanonical. They never quote the text
// around the references, which may be secret.
func ParseComposition(s string) (Composition, error) {
	if strings.Contains(s, ConnectScheme) {
		return Composition{}, errComposedConnect
	}
	if strings.Contains(s, EncryptedPrefix) {
		return Composition{}, errComposedEncrypted
	}
	outline := func(s string) string { return braced().ReplaceAllLiteralString(s, "x") }
	if rest := outline(s); HasReference(rest) || almostBraced().MatchString(rest) || !HasReference(s) ||
		strings.Contains(s, "${hizo") {
		return Composition{}, errUnresolved
	}
	c := Composition{Text: s}
	for _, m := range braced().FindAllStringSubmatchIndex(s, maxParts+1) {
		p, err := parsePart(s[m[2]:m[3]])
		if err != nil {
			return Composition{}, err
		}
		p.from, p.to = m[0], m[1]
		if m[4] < 0 {
			p.quoting = quotingAt(outline(s[:p.from]), outline(s[p.to:]))
		} else if p.quoting = Quotings[s[m[4]+1:m[5]]]; p.quoting == nil {
			return Composition{}, &Error{
				What: "reference", Input: p.String(),
				Reason: "is followed by an unknown quoting: use url, json, libpq, pgpass, shell or raw",
			}
		}
		if c.Parts = append(c.Parts, p); len(c.Parts) > maxParts {
			return Composition{}, &Error{
				What: "reference", Input: p.String(), Reason: fmt.Sprintf("is one too many: a text may have %d",
					maxParts),
			}
		}
	}
	return c, nil
}

const maxParts = 64

var errUnresolved = &Error{
	What: "reference", Input: Scheme + "...",
	Reason: "would stay unresolved: inside of a text, write it as {hizo://VAULT/PATH#FIELD}, without a $",
}

// EncryptedPrefix starts the text of an encrypted variable.
const EncryptedPrefix = "hizo:v1:"

var errComposedEncrypted = &Error{
	What: "encrypted variable", Input: EncryptedPrefix + "...",
	Reason: "would stay unresolved inside of a text: encrypt the whole text, or give it a variable of its own " +
		"and write ${NAME} in an env file",
}

func parsePart(text string) (Part, error) {
	if IsLeaseReference(text) {
		lease, err := ParseLeaseReference(text)
		return Part{Lease: &lease}, err
	}
	ref, err := ParseReference(text)
	if err == nil && ref.Version > math.MaxUint32 {
		err = &Error{What: "reference", Input: text, Reason: "names a version that can't exist"}
	}
	return Part{Ref: &ref}, err
}

// Fill returns the text with each reference replaced by the corresponding value. It fails if a
// value cannot be escaped, such as invalid UTF-8 inside JSON.
func (c Composition) Fill(values [][]byte) ([]byte, error) {
	size := len(c.Text)
	for _, v := range values {
		size += maxQuoted * len(v)
	}
	// preallocate, because growing the buffer would leave copies of secret values in memory
	out, at := make([]byte, 0, size), 0
	for i, p := range c.Parts {
		next, err := p.quoting(append(out, c.Text[at:p.from]...), values[i])
		if err != nil {
			clear(out[:cap(out)])
			return nil, fmt.Errorf("%s: %w", p, err)
		}
		out, at = next, p.to
	}
	return append(out, c.Text[at:]...), nil
}
