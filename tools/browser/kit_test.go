package browser

import (
	"fmt"
	"strings"
	"testing"
)

// noted is a testing.TB that records the failures that the Page helpers report.
type noted struct {
	testing.TB
	text *strings.Builder
}

func (n noted) Errorf(format string, args ...any) { fmt.Fprintf(n.text, format+"\n", args...) }

// This test checks that the Page helpers detect real faults. If they missed faults, all other
// browser tests would pass regardless.
func TestTheKitNoticesFaults(t *testing.T) {
	var said strings.Builder
	t.Run("faults", func(t *testing.T) {
		p := Shared(t).As(noted{t, &said}, "Operator")
		p.Click("Overview")
		p.AtMostClicks(0)
		p.Eval(`document.body.setAttribute("style", "color: red");
			document.body.append(document.createElement("input"));
			setTimeout(() => document.body.innerHTML = "text")`, nil)
		p.Axe()
	})
	for _, want := range []string{"took 1 clicks", "Content Security Policy", "TrustedHTML", "label, 1 times"} {
		if !strings.Contains(said.String(), want) {
			t.Errorf("no failure says %q:\n%s", want, &said)
		}
	}
}

func TestTheSessionWorksAtEveryNode(t *testing.T) {
	c := Shared(t)
	p := c.As(t, "Operator")
	for name := range c.nodes {
		p.Go(c.NodeURL(name))
		p.Wait("user/" + p.User)
	}
}
