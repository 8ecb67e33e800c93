package name

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"
)

// pathPunctuation is the ASCII punctuation that a path may contain. Other characters are excluded
// on purpose:
//   - '#' and '@' end a path in a reference.
//   - '%' begins a URL escape, and a backslash is another path separator.
//   - '*' and '?' are wildcards.
//   - Quotes, '$' and braces are special in templates.
//   - '~' and white space are special in shells.
const pathPunctuation = "-_.+=:,"

// Path checks the path of a secret in its vault. Segments are separated by single slashes, and the
// path must not begin or end with a slash.
func Path(s string) (string, error) {
	reject := func(format string, args ...any) (string, error) {
		return "", &Error{What: "path", Input: s, Reason: fmt.Sprintf(format, args...)}
	}
	switch {
	case s == "":
		return reject("is empty")
	case len(s) > MaxPath:
		return reject("is %d bytes long, at most %d are allowed", len(s), MaxPath)
	case !utf8.ValidString(s):
		return reject("is not valid UTF-8")
	case s[0] == '/':
		return reject("must not begin with a slash")
	case s[len(s)-1] == '/':
		return reject("must not end with a slash")
	case strings.Contains(s, "//"):
		return reject("must not contain %q", "//")
	case strings.Count(s, "/") >= MaxSegments:
		return reject("has %d segments, at most %d are allowed", strings.Count(s, "/")+1, MaxSegments)
	}
	ascii := true
	for segment := range strings.SplitSeq(s, "/") {
		if strings.Trim(segment, ".") == "" {
			return reject("must not contain the segment %q", segment)
		}
		for i, r := range segment {
			if reason := pathRune(r, i == 0); reason != "" {
				return reject("%s", reason)
			}
			ascii = ascii && r < utf8.RuneSelf
		}
	}
	if ascii {
		return s, nil
	}
	if !norm.NFC.IsNormalString(s) {
		return reject("is not in Unicode normal form C: send %s", quote(norm.NFC.String(s)))
	}
	// Reject Unicode compatibility forms, such as full-width letters and ligatures. They look like
	// other letters, and NFC normalization does not remove them.
	if !norm.NFKC.IsNormalString(s) {
		return reject("has letters that only look like others (compatibility forms): send %s",
			quote(norm.NFKC.String(s)))
	}
	if a, b, mixed := mixedScripts(s); mixed {
		return reject("mixes %s and %s letters, which can look alike", a, b)
	}
	return s, nil
}

// pathRune returns the reason why a character is not allowed in a path, or "" if it is allowed.
func pathRune(r rune, first bool) string {
	if r < utf8.RuneSelf {
		switch {
		case isAlnum(byte(r)) || strings.IndexByte(pathPunctuation, byte(r)) >= 0:
			if first && r == '-' {
				return "must not have a segment that begins with '-'"
			}
			return ""
		case r < 0x20 || r == 0x7f:
			return fmt.Sprintf("has a control character (%U)", r)
		case r == ' ':
			return "has a space"
		}
		return fmt.Sprintf("has a character that is not allowed (%q)", r)
	}
	switch {
	// Reject invisible characters, even those that Unicode classifies as letters or marks: Hangul
	// fillers, variation selectors and the grapheme joiner (UTS #39, section 3.1).
	case unicode.In(r, unicode.Other_Default_Ignorable_Code_Point, unicode.Variation_Selector):
		return fmt.Sprintf("has an invisible character (%U)", r)
	case unicode.IsLetter(r), unicode.Is(unicode.Nd, r):
		return ""
	case unicode.Is(unicode.Mn, r), unicode.Is(unicode.Mc, r):
		if first {
			return fmt.Sprintf("has a segment that begins with a combining mark (%U)", r)
		}
		return ""
	}
	return fmt.Sprintf("has a character that is neither letter nor digit (%U)", r)
}

// lookalikes are the Unicode scripts whose letters can be confused with each other. A single path
// must not mix these scripts. Two separate paths, such as one all in Latin and one all in Cyrillic,
// can still look the same.
var lookalikes = []struct {
	name  string
	table *unicode.RangeTable
}{
	{"Latin", unicode.Latin}, {"Cyrillic", unicode.Cyrillic}, {"Greek", unicode.Greek},
	{"Armenian", unicode.Armenian}, {"Cherokee", unicode.Cherokee}, {"Coptic", unicode.Coptic},
	{"Lisu", unicode.Lisu}, {"Georgian", unicode.Georgian}, {"Deseret", unicode.Deseret},
}

func mixedScripts(s string) (a, b string, mixed bool) {
	for _, r := range s {
		for _, script := range lookalikes {
			if !unicode.Is(script.table, r) {
				continue
			}
			if a != "" && a != script.name {
				return a, script.name, true
			}
			a = script.name
		}
	}
	return "", "", false
}
