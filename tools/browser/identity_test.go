package browser

import (
	"strings"
	"testing"
)

func TestStopAnIdentity(t *testing.T) {
	c, token := Shared(t), t.TempDir()+"/token"
	c.Hizo(t, "vault", "create", "crawl")
	for _, name := range []string{"crawl/db", "crawl/queue", "crawl/hub"} {
		c.HizoIn(t, "canary-of-the-crawler", "secret", "put", name, "password=-")
		if name != "crawl/hub" {
			c.Hizo(t, "rotation", "set", name, "--every", "2w", "--target", "generated", "--field", "password",
				"--grace", "24h")
		}
	}
	c.Hizo(t, "workload", "create", "crawl/crawler")
	c.Hizo(t, "pipeline", "create", "crawl/nightly", "--identity", "crawler")
	c.Hizo(t, "pipeline", "env", "set", "crawl/nightly", "A=hizo://crawl/db#password", "B=hizo://crawl/queue#password",
		"C=hizo://crawl/hub#password")

	p := c.As(t, "SecurityEngineer")
	p.Click("Identities")
	p.Click("workload/crawl/crawler")
	p.Wait("Never logged in")
	c.HizoIn(t, c.Hizo(t, "workload", "secret-id", "crawl/crawler"), "--token-file", token, "login",
		"--workload", "crawl/crawler", "--secret-id-stdin")
	c.Hizo(t, "--token-file", token, "run", "--", "true")
	p.Wait("by secret-id")
	p.Wait("crawl/hub (password)") // a value that no rotation would revoke

	p.Eval(`{ window.touches = 0; const c = navigator.credentials, get = c.get.bind(c); c.get = o => (touches++, get(o)) }`, nil)
	p.Click(`css=[name=rotate][value="crawl/queue"]`)
	stop := func(button string) {
		p.Type("Reason", "its image was tampered with")
		p.Click(button)
		p.Until(`document.querySelector("#stop:not([aria-busy]) .result .good")`)
	}
	stop("Stop it now")
	p.AtMostClicks(4)
	p.Until("touches == 1")
	if _, err := c.Try("", "--token-file", token, "run", "--", "true"); err == nil {
		t.Error("the workload still gets its values")
	}
	p.Wait("No lease is left")
	p.Until(`document.querySelector('#given [data-key^="crawl/db@1"] .badge').innerText == "rotated"`)
	p.Axe()
	p.Screenshot("identity-stopped")

	stop("Stop it again")
	if runs := c.Hizo(t, "audit", "search", "--resource", "crawl/", "--action",
		"rotation.run"); strings.Count(runs, "without grace") != 1 {
		t.Errorf("crawl/db should be rotated once, and crawl/queue never:\n%s", runs)
	}

	p = c.As(t, "Auditor")
	p.Go("/log?show=all&action=user.disable&resource=workload/crawl/crawler")
	p.Click("css=#tail td a")
	p.Wait("Signed with the passkey")
	p.Wait("its image was tampered with")
}
