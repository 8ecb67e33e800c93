package name

import (
	"regexp"
	"strings"
)

var plainWord = regexp.MustCompile(`^[\w@/.-]+$`)

// ShellWord quotes a principal for a command that the reader will paste into a shell. A group's
// name can contain any printable character, and any team's lead can choose it.
func ShellWord(s string) string {
	if plainWord.MatchString(s) {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}
