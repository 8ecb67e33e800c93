package about

import (
	"fmt"
	"io"
	"strings"

	"github.com/alecthomas/kong"
)

// ManCmd is a command that prints the program's help as a page in the format of man(7).
type ManCmd struct {
	Date string `arg:"" help:"The date of the page, such as 2026-12-24."`
}

// Run prints the page.
func (c *ManCmd) Run(ctx *kong.Context) error {
	var b strings.Builder
	root := ctx.Model.Node
	fmt.Fprintf(&b, ".TH %s 1 %s \"Hizo %s\"\n.nh\n.ad l\n", strings.ToUpper(root.Name), c.Date, Version())
	fmt.Fprintf(&b, ".SH NAME\n%s \\- %s\n.SH SYNOPSIS\n%s\n.SH OPTIONS\n", root.Name, roff(root.Help),
		roff(root.Name+root.Summary()))
	options(&b, root)
	b.WriteString(".SH COMMANDS\n")
	for _, n := range root.Leaves(true) {
		fmt.Fprintf(&b, ".SS %s\n%s\n", roff(root.Name+" "+n.Summary()), roff(n.Help))
		options(&b, n)
		if n.Detail != "" {
			fmt.Fprintf(&b, ".PP\n.nf\n%s\n.fi\n", roff(n.Detail))
		}
	}
	_, err := io.WriteString(ctx.Stdout, b.String())
	return err
}

func options(b *strings.Builder, n *kong.Node) {
	for _, p := range n.Positional {
		fmt.Fprintf(b, ".TP\n\\fI%s\\fR\n%s\n", roff(p.Name), roff(p.Help))
	}
	for _, f := range n.Flags {
		if !f.Hidden {
			fmt.Fprintf(b, ".TP\n\\fB%s\\fR\n%s\n", roff(f.String()), roff(f.Help))
		}
	}
}

// roff escapes text for a man page. The escapes keep lines from being interpreted as roff requests.
// They also keep punctuation literal, so that users can copy commands from the page.
func roff(text string) string {
	return `\&` + strings.NewReplacer(`\`, `\e`, "-", `\-`, "'", `\(aq`, "`", `\(ga`, `"`, `\(dq`, "~", `\(ti`, "^",
		`\(ha`, "…", "...", "\n", "\n\\&").Replace(text)
}
