package browser

import (
	"strings"
	"testing"
)

const streamIsOpen = `document.documentElement.dataset.live == "open"`

func TestARowArrivesInTheUsersLocale(t *testing.T) {
	c := Shared(t)
	p, rejected := c.As(t, "Auditor"), c.As(t)
	p.CDP("Emulation.setLocaleOverride", object{"locale": "de-DE"}, nil)
	p.CDP("Emulation.setTimezoneOverride", object{"timezoneId": "Asia/Tokyo"}, nil)
	p.Go("/")
	p.Until(streamIsOpen)
	rejected.Eval(`Promise.all(Array.from({length: 10}, () => fetch("/secret?name=ml/db", {headers: {Accept: "application/json"}})))`, nil)
	p.Wait("user/" + rejected.User + " is denied repeatedly")
	if title := p.read(`document.querySelector("#attention time").title`); !strings.Contains(title, " um ") ||
		!strings.Contains(title, "+9") {
		t.Errorf("the time is not German and in Tokyo: %s", title)
	}
}

// This tests the hardest failover case: the form's change is committed, but the leader dies before
// the browser gets the response.
func TestAFormAndAStreamSurviveTheLeader(t *testing.T) {
	c := Shared(t)
	c.Hizo(t, "vault", "create", "survivor")
	c.HizoIn(t, "one", "secret", "put", "survivor/db", "password=-")
	p := c.As(t, "SecurityEngineer")
	p.Allow("net::ERR_", "status of 503")
	p.Go("/secret?name=survivor/db")
	p.Until(streamIsOpen)
	p.Eval(`{
		const real = fetch;
		fetch = async (address, options) => {
			const response = await real(address, options);
			if (options.body?.has("passkey") && !window.lose) await new Promise((_, reject) => window.lose = reject);
			return response;
		};
	}; true`, nil)
	p.Type("css=#q", "half a thought")
	p.Click("Edit password")
	p.Type("value", "two")
	p.Click("Save with passkey")
	p.Until(`!!window.lose`)
	c.KillLeader(t)
	p.Eval(`lose()`, nil)
	p.Wait("Stored as version 2")
	// This check-and-set expects version 2, so it fails if the form submission was applied twice.
	c.HizoIn(t, "three", "secret", "put", "survivor/db", "password=-", "--cas", "2")
	waitIn(p, "#head", "v3")
	if got := p.read(`document.querySelector("#q").value + (document.querySelector("[name=value]")?.value ?? "")`); got != "half a thought" {
		t.Errorf("want the other form's text and no value, got %q", got)
	}
}

func TestTypedTextOutlastsTheSession(t *testing.T) {
	c := Shared(t)
	c.HizoIn(t, Password+"\n", "user", "create", "typist", "--password-stdin")
	p := c.Page(t)
	p.Login("typist", Password)
	p.Until(streamIsOpen)
	p.Wait("Session expires in 1")
	p.Type("css=#q", "half a name")
	other := p.Tab()
	other.NoScript()
	other.Go("/")
	other.Click("Log out")
	p.Wait("Your session has ended")
	other.Login("typist", Password)
	p.Eval(`dispatchEvent(new Event("focus"))`, nil)
	p.WaitGone("Your session has ended")
	p.Until(streamIsOpen + ` && document.querySelector("#q").value == "half a name"`)
}

func TestADialogHasAURL(t *testing.T) {
	p := Shared(t).As(t, "SecurityEngineer")
	p.Click("css=.switch")
	p.Wait("Switch vault")
	p.Screenshot("vaults")
	p.Click("New vault")
	p.Type("name", "Not Valid")
	p.Press("Enter")
	p.Until(`document.activeElement.matches("[name=name][aria-invalid]") && document.activeElement.value == "Not Valid"`)
	p.Screenshot("invalid")
	address := p.URL()
	p.Press("Escape")
	p.Until(`!document.querySelector("dialog") && !location.search`)
	p.Click("css=.switch")
	p.Wait("Switch vault")
	p.Back()
	p.Until(`!document.querySelector("dialog") && !location.search`)
	p.Go(address)
	p.Type("name", "linked")
	p.Press("Enter")
	p.Until(`document.querySelector(".switch b").innerText == "linked" && !document.querySelector("dialog")`)
}
