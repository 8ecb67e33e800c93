package browser

import (
	"strings"
	"testing"
)

const (
	longUser   = "maximiliane.von-hohenzollern-sigmaringen.external-contractor"
	longPolicy = "speech-transcription-workers-read-the-corpus-in-office-hours"
)

// populateAccess creates the team "speech", with users in every state, and two policies.
func populateAccess(t *testing.T, c *Cluster) {
	if _, err := c.Try("", "user", "show", longUser); err == nil {
		return
	}
	c.Hizo(t, "vault", "create", "speech")
	c.Hizo(t, "vault", "delegate", "speech")
	for _, name := range []string{"corpus-s3", "transcripts-db", "whisper-hub", "vendors/deepgram", "vendors/assembly"} {
		c.HizoIn(t, "canary-of-speech", "secret", "put", "speech/"+name, "password=-")
	}
	for _, name := range []string{"transcriber", "evaluator", "old-exporter"} {
		c.Hizo(t, "workload", "create", "speech/"+name)
	}
	for _, user := range []string{"ingrid", "jamal", "keiko", "luca", longUser} {
		c.Hizo(t, "user", "create", user, "--no-password")
	}
	for _, grant := range []string{
		"SecurityEngineer ingrid", "PipelineOwner jamal", "Writer jamal --path vendors", "PipelineOwner luca",
		"PipelineOwner group/speech-research", "Writer " + longUser + " --path vendors/transcription/european-languages/keys",
	} {
		c.Hizo(t, strings.Fields("role grant --vault speech "+grant)...)
	}
	c.Hizo(t, "pipeline", "create", "speech/finetune")
	c.Hizo(t, "pipeline", "allow", "speech/finetune", "user/jamal")
	c.Hizo(t, "user", "stop", "luca")
	c.Hizo(t, "workload", "stop", "speech/old-exporter")
	c.HizoIn(t, `permit (
  principal == Hizo::Workload::"speech/transcriber",
  action == Hizo::Action::"inject",
  resource == Hizo::Secret::"speech/corpus-s3"
)
when { context.time.toTime() >= duration("8h") && context.time.toTime() < duration("18h") };
`, "policy", "put", longPolicy, "-")
	c.HizoIn(t, `forbid (principal, action == Hizo::Action::"reveal", resource in Hizo::Vault::"speech")
unless { context.confirmed };
`, "policy", "put", "speech-reveals-need-a-passkey", "-")
}

// countTouches makes the page count its passkey prompts. The count survives a page load.
func countTouches(p *Page) {
	p.Eval(`{
		sessionStorage.touches = 0;
		const c = navigator.credentials, get = c.get.bind(c);
		c.get = o => (sessionStorage.touches++, get(o));
	}`, nil)
}

func TestInviteAUser(t *testing.T) {
	c := Shared(t)
	populateAccess(t, c)
	p := c.As(t, "SecurityEngineer")
	p.Click("Users")
	p.Axe()
	p.Screenshot("users")
	countTouches(p)
	p.Click("Invite user")
	p.Type("User name", "noor")
	p.Type("Initial password", Password)
	p.Click("css=[name=role][value=Writer]")
	p.Type("Path", "vendors")
	p.Press("Enter")
	p.Wait("A Writer always has one vault")
	p.Until(`document.querySelector("[name=vault]").ariaInvalid &&
		document.querySelector("dialog [name=name]").value == "noor" &&
		!document.querySelector("[name=password]").value && sessionStorage.touches == 0`)
	p.Axe()
	p.Screenshot("invite")
	p.Type("Initial password", Password)
	p.Type("Scope", "speech")
	p.Click("Invite user")
	p.Wait("noor is invited")
	p.AtMostClicks(4)
	p.Until("sessionStorage.touches == 3")
	link := p.read(`document.querySelector("[data-secret] .value").textContent`)
	p.Axe()
	p.Screenshot("invited")
	p.Click("Done")
	p.Until(`document.querySelector('[data-key="user/noor"]')?.innerText.includes("Writer in speech/vendors")`)
	if _, code, _ := strings.Cut(link, "#"); strings.Contains(p.HTML(), code) {
		t.Error("the link is still in the page")
	}

	noor := c.Page(t)
	noor.Login("noor", Password)
	noor.Go(link)
	noor.Click("Add a passkey")
	noor.Wait("The passkey is added")

	p.Click("noor")
	p.Click("Create one-time link")
	p.Click("Replace the existing passkeys")
	p.Axe()
	p.Screenshot("user-link")
	p.Click("Create link")
	p.Wait("/link#hizol_")
}

func TestALeadGrantsAndRevokesARole(t *testing.T) {
	c := Shared(t)
	populateAccess(t, c)
	p := c.As(t, "SecurityEngineer in speech")
	p.Click("Users")
	p.Click("Grant role")
	p.Click("css=[name=role][value=PipelineOwner]")
	p.Type("User, group or workload", "keiko")
	p.Axe()
	p.Screenshot("grant-role-lead")
	p.Click("Grant role")
	p.Wait("keiko now has the role PipelineOwner in speech")
	p.AtMostClicks(4)

	p.Click("Actions for keiko")
	p.Axe()
	p.Screenshot("users-lead")
	p.Click("Revoke PipelineOwner in speech")
	p.Wait("loses the role")
	p.Axe()
	p.Screenshot("revoke-role")
	p.Click("Revoke role")
	p.Until(`!document.querySelector('[data-key="user/keiko"]')`)
	p.AtMostClicks(3)
}

func TestStopAndEnableAUser(t *testing.T) {
	c := Shared(t)
	populateAccess(t, c)
	p := c.As(t, "SecurityEngineer")
	p.Click("Users")
	p.Click("jamal")
	p.Wait("speech/finetune")
	p.Axe()
	p.Screenshot("user")
	p.Click("Stop user")
	p.Click("Stop now")
	p.Wait("No lease is left")
	p.AtMostClicks(4)
	p.Click("Enable")
	p.Wait("can log in again")
	p.Axe()
	p.Click("Enable")
	p.Wait("jamal is enabled, and can log in")

	p.Go("/user?tab=sessions&name=admin")
	p.Axe()
	p.Screenshot("user-sessions")
}

func TestStopAWorkload(t *testing.T) {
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
	c.HizoIn(t, c.Hizo(t, "workload", "secret-id", "crawl/crawler"), "--token-file", token, "login",
		"--workload", "crawl/crawler", "--secret-id-file=-")
	c.Hizo(t, "--token-file", token, "run", "--", "true")

	p := c.As(t, "SecurityEngineer")
	p.Go("/?dialog=stop-identity&d.principal=workload/crawl/crawler")
	p.Click("All time")
	p.Wait("crawl/hub (password)") // a value that no rotation would revoke
	countTouches(p)
	p.Click(`css=[name=rotate][value="crawl/queue"]`)
	p.Type("Reason", "its image was tampered with")
	p.Axe()
	p.Screenshot("stop-identity")
	p.Click("Stop now")
	p.Wait("No lease is left")
	p.Until(`sessionStorage.touches == 1 && location.search.includes("since=all")`)
	if _, err := c.Try("", "--token-file", token, "run", "--", "true"); err == nil {
		t.Error("the workload still gets its values")
	}
	p.Until(`document.querySelector('#values [data-key^="crawl/db@1"] .badge').innerText == "Rotated"`)
	p.Wait("The value of crawl/queue is still valid")
	p.Axe()
	p.Screenshot("stopped")

	// A second stop selects no secret that the first one has left out.
	p.Click("Rotate secrets")
	p.Wait("is already disabled")
	p.Eval("window.before = true", nil)
	p.Click("Rotate now")
	p.Until("!window.before")
	if runs := c.Hizo(t, "audit", "search", "--resource", "crawl/", "--action",
		"rotation.run"); strings.Count(runs, "without grace") != 1 {
		t.Errorf("crawl/db should be rotated once, and crawl/queue never:\n%s", runs)
	}
	if records := c.Hizo(t, "audit", "search", "--resource", "workload/crawl/crawler", "--action", "user.disable",
		"--format", "json"); !strings.Contains(records, "its image was tampered with") {
		t.Errorf("the audit log lacks the reason:\n%s", records)
	}
}

func TestCreateEditAndDeleteAPolicy(t *testing.T) {
	c := Shared(t)
	populateAccess(t, c)
	const text = `permit (
  principal == Hizo::Workload::"speech/evaluator",
  action == Hizo::Action::"inject",
  resource in Hizo::Vault::"speech"
);
`
	p := c.As(t, "SecurityEngineer")
	p.Click("Policies")
	p.Axe()
	p.Screenshot("policies")
	p.Click("New policy")
	p.Type("Name", "speech-evaluation")
	p.Type("Cedar text", strings.Replace(text, "inject", "injekt", 1))
	p.Click("Preview")
	p.Wait("Line 3, column")
	p.Until(`document.querySelector("textarea").ariaInvalid &&
		document.querySelector("textarea").value.includes("injekt")`)
	p.Axe()
	p.Screenshot("policy-error")
	p.Type("Cedar text", text)
	p.Click("Preview")
	p.Wait("workload/speech/evaluator gains inject on 5 secrets")
	p.Click("Save policy")
	p.Wait("The policy speech-evaluation is saved")
	p.AtMostClicks(5)

	p.Go("/")
	p.Click("Policies")
	p.Click("speech-evaluation")
	p.Click("Edit policy")
	p.Type("Cedar text", strings.Replace(text, "evaluator", "transcriber", 1))
	p.Click("Save policy")
	p.Wait("Not saved yet")
	p.Wait("1 identity would gain access, and 1 identity would lose access")
	p.Axe()
	p.Screenshot("policy-preview")
	p.Click("Save policy")
	p.Until(`document.querySelector(".listing").innerText.includes("transcriber")`)
	p.AtMostClicks(5)
	if stored := c.Hizo(t, "policy", "show", "speech-evaluation"); strings.Contains(stored, "\r") {
		t.Errorf("the stored text has carriage returns: %q", stored)
	}

	p.Click("Delete policy")
	p.Wait("workload/speech/transcriber loses inject")
	p.Axe()
	p.Screenshot("delete-policy")
	p.Click("Delete policy")
	p.Until(`location.pathname == "/policies" && !document.querySelector("[data-key=speech-evaluation]")`)
	p.Click(longPolicy)
	p.Axe()
	p.Screenshot("policy")
}
