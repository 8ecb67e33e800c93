package values

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
)

// MaxVariable is the maximum length of a NAME=VALUE entry on Linux, in bytes, including the final
// NUL (MAX_ARG_STRLEN).
const MaxVariable = 128 << 10

// Entry returns NAME=VALUE for a command's environment. It fails if the value still contains a
// reference, or if no variable can hold it. In the second case, the error ends with the advice.
func Entry(name string, value []byte, advice string) (string, error) {
	switch {
	case bytes.IndexByte(value, 0) >= 0:
		return "", fmt.Errorf("the value of %s has a NUL byte, which no variable can hold: %s", name, advice)
	case len(name)+len(value)+2 > MaxVariable:
		return "", fmt.Errorf("the value of %s is larger than a variable can be (%d bytes): %s", name, MaxVariable, advice)
	}
	return name + "=" + string(value), Resolved(name, value)
}

// Unset returns a copy of env without the variables for which `remove` returns true.
func Unset(env []string, remove func(name string) bool) []string {
	return slices.DeleteFunc(slices.Clone(env), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return remove(name)
	})
}

// Setenv returns a copy of env in which a variable has this value. An empty value removes it.
func Setenv(env []string, name, value string) []string {
	env = Unset(env, func(other string) bool { return other == name })
	if value != "" {
		env = append(env, name+"="+value)
	}
	return env
}
