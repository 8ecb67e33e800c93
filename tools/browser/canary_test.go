package browser

import (
	"crypto/rand"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"
)

// canaryIn checks where a browser tab holds the canary text, a unique secret value. The text must
// appear in all of the `want` locations and nowhere else. The page must also have no database,
// cache or service worker.
func canaryIn(p *Page, when, canary string, want ...string) {
	p.t.Helper()
	p.Until("true")
	var locations map[string]json.RawMessage
	p.Eval(`(async () => ({
		page: document.body.outerHTML,
		head: [document.head.outerHTML, name],
		fields: [...document.querySelectorAll("input, textarea")].map(e => e.value),
		storage: [{...localStorage}, {...sessionStorage}],
		addresses: [history.state, performance.getEntries().map(e => e.name)],
		source: await (await fetch(location.href)).text(),
		stores: [...await indexedDB.databases(), ...await caches.keys(), ...await navigator.serviceWorker.getRegistrations()].length,
	}))()`, &locations)
	for location, method := range map[string]string{
		"history": "Page.getNavigationHistory", "cookies": "Network.getCookies",
	} {
		var content json.RawMessage
		p.CDP(method, nil, &content)
		locations[location] = content
	}
	for location, content := range locations {
		if has := strings.Contains(string(content), canary); has != slices.Contains(want, location) {
			p.t.Errorf("%s: the canary is in %q: %t", when, location, has)
		}
	}
	if n := string(locations["stores"]); n != "0" {
		p.t.Errorf("%s: %s databases, caches or service workers", when, n)
	}
}

func revealCanary(p *Page, canary string) {
	p.t.Helper()
	p.Click("Reveal password")
	p.Type("Reason", "the login fails")
	p.Click("Reveal with passkey")
	p.Wait(canary)
}

func TestCanaryIsOnlyInThePageBetweenRevealAndHide(t *testing.T) {
	j, canary := newProject(t, "canary"), rand.Text()
	value := " <b>" + canary + "\nsecond line"
	p := j.As(t, "SecurityEngineer")
	openSecret(p, j.secret, "Fields")
	p.Click("Edit password")
	p.Type("value", value)
	p.Click("Save with passkey")
	p.Wait("white space")
	canaryIn(p, "while the form asks", canary, "fields")
	p.Click("Keep")
	p.Wait("Stored as version 3")
	p.AtMostClicks(4)
	j.gets("PGPASSWORD", value)
	if got := j.Hizo(t, "secret", "get", j.secret, "--field", "username", "--reason", "test"); !strings.Contains(got,
		"trainer") {
		t.Errorf("the other field is now %q", got)
	}
	canaryIn(p, "after it was stored", canary)

	openSecret(p, j.secret, "Fields")
	p.Eval(`{ const send = fetch; window.caching = new Set(); fetch = (...a) => send(...a).then(r => (caching.add(r.headers.get("Cache-Control")), r)) }`, nil)
	revealCanary(p, canary)
	p.AtMostClicks(4)
	p.Until(`document.querySelector(".value").textContent == ` + jsString(value))
	canaryIn(p, "while it is shown", canary, "page")
	p.Until(`[...caching].join() == "no-store"`)
	other := p.Tab()
	other.Go(p.URL())
	other.Wait("Add field")
	canaryIn(other, "in another tab", canary)
	p.Click("Hide")
	canaryIn(p, "after Hide", canary)

	// The pagehide listener below runs after the page's own listeners, so it sees what the browser
	// would keep in its back/forward cache.
	revealCanary(p, canary)
	p.Click("Edit password")
	p.Type("value", canary)
	p.Eval(`addEventListener("pagehide", () => sessionStorage.left = document.body.outerHTML + document.querySelector("#set [name=value]").value)`, nil)
	p.Go("/")
	p.Back()
	p.Wait("Add field")
	p.Until(`sessionStorage.left`)
	canaryIn(p, "after leaving and going back", canary)
	p.Press("Escape")

	revealCanary(p, canary)
	p.CDP("Emulation.setFocusEmulationEnabled", object{"enabled": false}, nil)
	var window object
	p.CDP("Browser.getWindowForTarget", nil, &window)
	p.CDP("Browser.setWindowBounds", object{
		"windowId": window["windowId"], "bounds": object{"windowState": "minimized"},
	}, nil)
	p.Until("document.hidden")
	canaryIn(p, "in a hidden tab", canary)

	log := j.Hizo(t, "audit", "search", "--resource", j.secret, "--format", "json")
	if strings.Contains(log, canary) || !strings.Contains(log, "the login fails") {
		t.Errorf("the audit log must have the reason and not the value: %s", log)
	}
}

func TestCanaryLeavesPageAndClipboardAfter30Seconds(t *testing.T) {
	Full(t)
	j, canary := newProject(t, "clipboard"), "first-password"
	p := j.As(t, "SecurityEngineer")
	p.Go("/secret?name=" + j.secret)
	var tab struct {
		TargetInfo struct{ BrowserContextID string }
	}
	p.CDP("Target.getTargetInfo", nil, &tab)
	p.CDP("Browser.grantPermissions", object{
		"browserContextId": tab.TargetInfo.BrowserContextID, "permissions": []string{
			"clipboardReadWrite", "clipboardSanitizedWrite",
		},
	}, nil)
	revealCanary(p, canary)
	p.Click("css=tr:has([data-secret]) [data-copy]")
	p.Until(`document.querySelector("[data-copied]")`)
	copied := time.Now()
	for tick := time.Tick(250 * time.Millisecond); p.read("navigator.clipboard.readText()") == canary &&
		time.Since(copied) < time.Minute; {
		<-tick
	}
	if kept := time.Since(copied); kept < 25*time.Second || kept > 35*time.Second {
		t.Errorf("the clipboard had the value for %v", kept)
	}
	canaryIn(p, "after 30 seconds", canary)
}

func TestAReplayedRevealShowsNoValue(t *testing.T) {
	j := newProject(t, "replay")
	p := j.As(t, "SecurityEngineer")
	p.Go("/secret?name=" + j.secret)
	p.Eval(`{ const send = fetch; fetch = (...a) => a[1].body ? (window.again = () => send(...a))() : send(...a) }`, nil)
	revealCanary(p, "first-password")
	if got := p.read(`again().then(r => r.text())`); strings.Contains(got, "first-password") ||
		!strings.Contains(got, "was used before") {
		t.Errorf("the same request again: %s", got)
	}
}
