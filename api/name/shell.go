package name

import (
	"regexp"
	"strings"
)

var plainWord = regexp.MustCompile(`^[\w@/.-]+$`)

// ShellWord quotes a principal name for use in a shell command that a user will copy and paste.
// Quoting prevents shell injection: a group name can contain any printable character, and any team
// lead can choose it.
func ShellWord(s string) string {
	if plainWord.MatchString(s) {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}
