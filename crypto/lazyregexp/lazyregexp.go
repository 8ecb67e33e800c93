// Package lazyregexp compiles regular expressions on first use. Every job starts the hizo program,
// which would otherwise compile about a hundred package-level expressions that it does not need.
// The package is in the lowest layer of the import hierarchy, so that every layer can import it.
package lazyregexp

import (
	"os"
	"regexp"
	"strings"
	"sync"
)

// New returns a function that compiles expr on its first call, and is safe for concurrent use. The
// function panics if expr is invalid. In a test binary, New compiles expr at once, so that an
// invalid expression fails the tests of its package.
func New(expr string) func() *regexp.Regexp {
	compiled := sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(expr) })
	if len(os.Args) > 0 && strings.HasSuffix(os.Args[0], ".test") {
		compiled()
	}
	return compiled
}
