package audit

import (
	_ "embed"
	"strings"
)

//go:embed checker.html
var checker string

// Checker returns a self-contained HTML page that verifies audit proofs offline. The page performs
// the same checks in the browser as CheckProof and State.CheckCheckpoint.
func Checker() string { return checker }

// CheckerScript returns the script of the Checker page, for embedding in another page with the same
// element IDs.
func CheckerScript() string {
	_, script, _ := strings.Cut(checker, `<script type="module">`)
	script, _, _ = strings.Cut(script, "</script>")
	return "{" + script + "}\n" // wrap in a block, so that the script's names do not become global
}
