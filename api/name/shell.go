package name

import (
	"strings"
	"unicode"

	"github.com/hizo/hizo/crypto/lazyregexp"
)

var plainWord = lazyregexp.New(`^[\w@%+:,./-][\w@%+=:,./-]*$`)

// shellQuotes escapes text for use inside single quotes. Backslashes are escaped too, because the
// fish shell interprets them even inside single quotes.
var shellQuotes = strings.NewReplacer(`'`, `'\''`, `\`, `'\\'`)

// replaceInvisible maps a non-printing character to U+FFFD. Shell quoting is not enough for such
// characters, because a terminal treats a pasted control character as a keystroke.
func replaceInvisible(c rune) rune {
	if !unicode.IsGraphic(c) && c != '\n' {
		return unicode.ReplacementChar
	}
	return c
}

// ShellWord quotes untrusted text, such as a group name, for a command that a user will paste into
// a POSIX shell or fish. It replaces invisible characters.
func ShellWord(s string) string {
	if plainWord().MatchString(s) {
		return s
	}
	return "'" + shellQuotes.Replace(strings.Map(replaceInvisible, s)) + "'"
}
