package audit

import (
	_ "embed"
	"strings"
)

//go:embed checker.html
var checker string

// Checker returns a web page that runs from disk and loads nothing. It does in a browser what CheckProof and State.CheckCheckpoint do.
func Checker() string { return checker }

// CheckerScript returns the script of that page, for another page whose elements have the same ids.
func CheckerScript() string {
	_, script, _ := strings.Cut(checker, `<script type="module">`)
	script, _, _ = strings.Cut(script, "</script>")
	return "{" + script + "}\n" // its names stay its own, also outside a module
}
