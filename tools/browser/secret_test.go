package browser

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
)

// project is a test vault that contains the secret "db" and the pipeline "train". The secret has
// the fields password and username. The pipeline's workload has the same name as the vault.
type project struct {
	*Cluster
	t                              *testing.T
	vault, secret, pipeline, token string
}

func newProject(t *testing.T, vault string) *project {
	c, dir := Shared(t), t.TempDir()
	j := &project{
		Cluster: c, t: t, vault: vault, secret: vault + "/db", pipeline: vault + "/train", token: filepath.Join(dir,
			"token"),
	}
	c.Hizo(t, "vault", "create", vault)
	c.HizoIn(t, "first-password", "secret", "put", j.secret, "password=-")
	c.HizoIn(t, "trainer", "secret", "set", j.secret, "username=-")
	c.Hizo(t, "workload", "create", vault+"/job")
	c.Hizo(t, "workload", "secret-id", vault+"/job", "--out", dir+"/id")
	c.Hizo(t, "--token-file", j.token, "login", "--workload", vault+"/job", "--secret-id-file", dir+"/id")
	c.Hizo(t, "pipeline", "create", j.pipeline, "--identity", "job")
	c.Hizo(t, "pipeline", "env", "set", j.pipeline, "PGPASSWORD=hizo://"+j.secret+"#password")
	return j
}

// run runs the pipeline as its workload, and returns the value of a variable, or the error message
// if the run is denied.
func (j *project) run(variable string, flags ...string) string {
	out, err := j.Try("", append(append([]string{"--token-file", j.token, "run"}, flags...), "--",
		"printenv", variable)...)
	if err != nil {
		return err.Error()
	}
	return strings.TrimSuffix(out, "\n")
}

func (j *project) gets(variable, want string, flags ...string) {
	j.t.Helper()
	if got := j.run(variable, flags...); !strings.Contains(got, want) {
		j.t.Fatalf("%s of a run: %q, want %q", variable, got, want)
	}
}

// consumer starts a job with `hizo run --watch`. The returned function sends the job a signal.
func (j *project) consumer() func(syscall.Signal) {
	cmd := j.Command(j.t, "--token-file", j.token, "run", "--watch", "--on-change", "restart", "--splay",
		"0s", "--", "cat")
	_, err := cmd.StdinPipe()
	must(j.t, err)
	signal := func(s syscall.Signal) { _ = cmd.Process.Signal(s) }
	cmd.Cancel = func() error { signal(syscall.SIGCONT); signal(syscall.SIGTERM); return nil }
	must(j.t, cmd.Start())
	j.t.Cleanup(func() { _ = cmd.Wait() })
	return signal
}

func waitIn(p *Page, selector, text string) {
	p.t.Helper()
	p.Until(fmt.Sprintf("document.querySelector(%q).innerText.includes(%q)", selector, text))
}

// openSecret opens a tab of a secret's screen. From the start page, that takes two clicks: one on
// the search result, and one on the tab.
func openSecret(p *Page, secret, tab string) {
	p.t.Helper()
	p.Go("/secret?name=" + secret)
	if p.clicks = 1; tab != "Fields" {
		p.Click("css=.tabs [href$=" + strings.ToLower(tab) + "]")
	}
}

// inspectSecret checks the accessibility and the width of what the page shows, and takes screenshots.
func inspectSecret(p *Page, name string) {
	p.t.Helper()
	p.Until(`!document.querySelector("[aria-busy=true]")`)
	p.Axe()
	for _, width := range []int{360, 800, 1000, 1280} {
		p.SetViewport(width, "light")
		var excess int
		if p.Eval(`document.documentElement.scrollWidth - innerWidth`, &excess); excess > 0 {
			p.t.Errorf("%s is %d px wider than a window of %d px", name, excess, width)
		}
	}
	p.Screenshot(name)
}

func TestFieldsAreRevealedAndChanged(t *testing.T) {
	j := newProject(t, "secret-fields")
	p := j.As(t, "SecurityEngineer")
	openSecret(p, j.secret, "Fields")
	p.Click("Reveal password")
	p.Type("Reason", "the login fails")
	inspectSecret(p, "reveal")
	p.Click("Reveal with passkey")
	waitIn(p, "[data-key=password]", "first-password")
	p.Wait("Hides in")
	p.AtMostClicks(3)
	inspectSecret(p, "revealed")
	p.Click("Hide")
	p.Until(`!document.body.outerHTML.includes("first-password")`)

	var tab struct {
		TargetInfo struct{ BrowserContextID string }
	}
	p.CDP("Target.getTargetInfo", nil, &tab)
	p.CDP("Browser.grantPermissions", object{
		"browserContextId": tab.TargetInfo.BrowserContextID,
		"permissions":      []string{"clipboardReadWrite", "clipboardSanitizedWrite"},
	}, nil)
	p.Click("Copy password")
	p.Type("Reason", "the login fails")
	p.Click("Copy with passkey")
	p.Wait("Copied.")
	if p.read("navigator.clipboard.readText()") != "first-password" || strings.Contains(p.HTML(), "first-password") {
		t.Error("the value must be in the clipboard, and not in the page")
	}

	openSecret(p, j.secret, "Fields")
	p.Click("Add field")
	p.Type("field", "pasword")
	p.Type("value", "second-password\n")
	p.Click("Add with passkey")
	p.Click("Change password")
	p.Wait("white space")
	inspectSecret(p, "add-field")
	p.Click("Remove white space")
	p.Wait("Stored as version 3")
	p.AtMostClicks(5)
	if got := j.run("PGPASSWORD"); got != "second-password" {
		t.Errorf("a run gets %q", got)
	}

	p.Click("Actions for username")
	p.Click("Set expiry date")
	p.Until(`document.querySelector("[name=expires]").value = "2001-01-01"`)
	p.Click("Save with passkey")
	waitIn(p, "[data-key=username]", "Expired")
	p.Click("Actions for username")
	p.Click("Remove field")
	p.Wait("No pipeline receives it")
	p.Click("Remove field")
	p.Until(`!document.querySelector("[data-key=username]")`)

	openSecret(p, j.secret, "Fields")
	p.Click("More actions")
	p.Click("Edit details")
	p.Type("owner", "ml-lead@example.com")
	p.Click("Save with passkey")
	waitIn(p, "#head", "Owner ml-lead@example.com")
	p.AtMostClicks(4)

	p.Click("More actions")
	p.Click("Delete secret")
	p.Wait("Runs of 1 pipeline will fail: " + j.pipeline)
	inspectSecret(p, "delete-secret")
	p.Click("Destroy all versions")
	p.Click("Delete secret")
	p.Until(`location.pathname == "/secrets"`)
	j.gets("PGPASSWORD", "not found")
}

func TestDroppedValueIsNotAltered(t *testing.T) {
	j, file := newProject(t, "secret-drop"), filepath.Join(t.TempDir(), "key")
	p := j.As(t, "SecurityEngineer")
	for _, text := range []string{"a\r\nb", "a\rb", "\ufeffa", "é\nb"} {
		openSecret(p, j.secret, "Fields")
		p.Click("Edit password")
		must(t, os.WriteFile(file, []byte(text), 0o600))
		drop(p, "[name=value]", file)
		p.Until(`document.querySelector(".field-error") || document.querySelector("[name=value]").value`)
		if got := p.read(`document.querySelector("[name=value]").value`); got != "" && got != text {
			t.Errorf("the file %q has become %q", text, got)
		}
	}
	p.Click("Save with passkey")
	p.Wait("Stored as version 3")
	wantField(t, j.Cluster, j.secret, "password", "é\nb")
}

func TestRotationIsSeenLive(t *testing.T) {
	j := newProject(t, "secret-rotation")
	p := j.As(t, "SecurityEngineer")
	j.consumer()
	slow := j.consumer()
	openSecret(p, j.secret, "Versions")
	p.Until(`document.querySelectorAll("#consumers .badge.good").length == 2`)
	openSecret(p, j.secret, "Rotation")
	p.Wait("This secret is not rotated")
	j.Hizo(t, "rotation", "set", j.secret, "--every", "720h", "--target", "generated", "--field", "password", "--grace",
		"0s", "--wait-for-consumers")
	p.Wait("Not rotated yet")
	slow(syscall.SIGSTOP)
	j.Hizo(t, "rotation", "run", j.secret)
	p.Wait("1 of 2 consumers moved")
	waitIn(p, "#old-consumers", "v2 is retired when its consumers have moved")

	openSecret(p, j.secret, "Fields")
	p.Click("Edit password")
	p.Wait("you can edit only the other fields")
	p.Press("Escape")
	p.Click("Edit username")
	p.Type("value", "evaluator")
	p.Click("Save with passkey")
	p.Wait("Stored as version 4")
	p.Wait("1 consumer left")

	openSecret(p, j.secret, "Rotation")
	slow(syscall.SIGCONT)
	p.Wait("Rotation 1 finished")
	inspectSecret(p, "rotation-finished")
	if got := j.Hizo(t, "secret", "get", j.secret, "--field", "username", "--reason", "test"); got != "evaluator" {
		t.Errorf("after the rotation, the edited field is %q", got)
	}
	j.Hizo(t, "rotation", "pause", j.secret)
	waitIn(p, "#schedule", "Resume")
}

func TestFailedRotationIsSeenLive(t *testing.T) {
	Full(t)
	j := newProject(t, "secret-broken")
	// Ignore the error: the rotation is stored even though its dry run fails.
	_, _ = j.Try("", "rotation", "set", j.secret, "--every", "720h", "--target", "postgresql",
		"--option", "host=127.0.0.1", "--option", "port=1", "--option", "tls=disable", "--option", "database=train")
	defer j.Hizo(t, "rotation", "delete", j.secret, "--force", "--yes")
	p := j.As(t, "SecurityEngineer")
	openSecret(p, j.secret, "Fields")
	j.Hizo(t, "rotation", "run", j.secret)
	waitIn(p, "#timeline", "Next retry")
	waitIn(p, "#head", "Retry now")
	inspectSecret(p, "rotation-failed")
}

func TestAccessIsShownTestedAndRevoked(t *testing.T) {
	j := newProject(t, "secret-access")
	j.Hizo(t, "workload", "create", j.vault+"/notebook")
	j.Hizo(t, "user", "create", "secret-leaver", "--no-password")
	j.Hizo(t, "role", "grant", "SecurityEngineer", "secret-leaver")
	j.Hizo(t, "pipeline", "allow", j.pipeline, "user/secret-leaver")
	p := j.As(t, "SecurityEngineer")
	openSecret(p, j.secret, "Access")
	waitIn(p, "#paths", "Pipeline "+j.pipeline)

	p.Click("Test a policy")
	p.Type("policy", "secret-swap")
	p.Type("text", "permit(")
	p.Click("Test policy")
	waitIn(p, "#draft .field-error", "secret-swap")
	p.Type("text", strings.ReplaceAll(`
permit(principal == Hizo::Workload::"@/notebook", action == Hizo::Action::"inject", resource in Hizo::Vault::"@");
forbid(principal == Hizo::Workload::"@/job", action == Hizo::Action::"inject", resource);`, "@", j.vault))
	p.Click("Test policy")
	p.Wait("/notebook\tGains access")
	p.Wait("/job\tLoses access")
	inspectSecret(p, "test-policy")
	j.gets("PGPASSWORD", "first-password")
	p.Click("Save policy with passkey")
	p.Wait("is saved")
	j.gets("PGPASSWORD", "forbidden by policy secret-swap")

	for _, step := range [][2]string{
		{"workload/secret-access/notebook Policy secret-swap", ""},
		{"user/secret-leaver Pipeline " + j.pipeline, "Remove secret-leaver from the pipeline"},
		{"user/secret-leaver Role SecurityEngineer", ""},
		{"workload/secret-access/job Pipeline " + j.pipeline, "Remove the secret from the pipeline"},
	} {
		row := "[data-key='" + step[0] + "']"
		if p.Click("css=" + row + " .btn"); step[1] != "" {
			p.Click(step[1])
			inspectSecret(p, "revoke-access")
		}
		p.Click("Revoke access")
		p.Until(fmt.Sprintf("!document.querySelector(%q)", row))
		p.Click("css=#notice [data-close]")
	}
	j.gets("P", "cannot inject", "-e", "P=hizo://"+j.secret+"#password")
	openSecret(p, j.secret, "Activity")
	p.Wait("/job\tReceived v2: password")
}

func TestVersionsAreDeletedAndRestored(t *testing.T) {
	j := newProject(t, "secret-versions")
	j.HizoIn(t, "second-password", "secret", "set", j.secret, "password=-")
	p := j.As(t, "SecurityEngineer")
	openSecret(p, j.secret, "Versions")
	p.Click("Actions for v1")
	p.Click("Reveal a field")
	p.Type("Reason", "an old job fails")
	p.Click("Reveal with passkey")
	waitIn(p, "#reveal", "first-password")
	p.Press("Escape")
	for _, step := range [][4]string{
		{"Destroy", "1", "No pipeline receives it", "second-password"},
		{"Delete", "3", "Runs of 1 pipeline will fail: " + j.pipeline, "deleted"},
		{"Restore", "3", "will receive it: " + j.pipeline, "second-password"},
		{"Roll back to", "2", "will receive it: " + j.pipeline, "first-password"},
	} {
		p.Click("Actions for v" + step[1])
		p.Click(step[0] + " v" + step[1])
		p.Wait(step[2])
		p.Axe()
		p.Click(step[0] + " version " + step[1])
		p.Click("css=#notice [data-close]")
		j.gets("PGPASSWORD", step[3])
	}
	waitIn(p, "#versions", "v1\tDestroyed")
}

// longSecret is used by enough pipelines and workloads for a graph of more than 50 nodes.
const longSecret = "features/online-store/eu-central-1/replica-with-a-very-long-name/read-only-credentials"

// populateSecret creates features/feature-db, which is in the grace period of a rotation, and
// longSecret.
func populateSecret(t *testing.T, c *Cluster) {
	const db = "features/feature-db"
	dir := t.TempDir()
	c.Hizo(t, "vault", "create", "features")
	c.Hizo(t, "secret", "put", db, "username=train", "password=first", "host=db.internal", "ca_cert=certificate")
	c.Hizo(t, "secret", "annotate", db, "ca_cert", "--expires", "12d", "--owner", "ml-lead@example.com",
		"--description", "PostgreSQL feature store")
	c.Hizo(t, "rotation", "set", db, "--every", "30d", "--target", "generated", "--field", "password", "--grace", "10m",
		"--wait-for-consumers")
	c.Hizo(t, "user", "create", "features-lead@example.com", "--no-password")
	start := func(workload string, flags ...string) {
		job := c.Command(t,
			slices.Concat([]string{"--token-file", dir + "/" + workload, "run"}, flags, []string{"--", "cat"})...)
		input, err := job.StdinPipe()
		must(t, errors.Join(err, job.Start()))
		t.Cleanup(func() { _, _ = input.Close(), job.Wait() })
	}
	awaitConsumers := func(n int) {
		must(t, retry(waitTimeout, func() error {
			if list := c.Hizo(t, "secret", "consumers", db); strings.Count(list, "workload/") < n {
				return errors.New("too few consumers: " + list)
			}
			return nil
		}))
	}
	for pipeline, workload := range map[string]string{"train": "trainer", "serve": "inference", "etl": "airflow"} {
		id := dir + "/" + workload + ".id"
		c.Hizo(t, "workload", "create", "features/"+workload)
		c.Hizo(t, "workload", "secret-id", "features/"+workload, "--out", id)
		c.Hizo(t, "--token-file", dir+"/"+workload, "login", "--workload", "features/"+workload, "--secret-id-file", id)
		c.Hizo(t, "pipeline", "create", "features/"+pipeline, "--identity", workload)
		c.Hizo(t, "pipeline", "env", "set", "features/"+pipeline, "PGPASSWORD=hizo://"+db+"#password",
			"PGUSER=hizo://"+db+"#username")
	}
	c.Hizo(t, "pipeline", "allow", "features/train", "user/features-lead@example.com")
	start("trainer", "--hold")
	start("trainer", "--hold")
	awaitConsumers(2)
	c.Hizo(t, "rotation", "run", db, "--wait")
	for _, workload := range []string{"inference", "inference", "airflow"} {
		start(workload, "--hold")
	}
	awaitConsumers(5)

	c.Hizo(t, "secret", "put", longSecret, "token=value",
		"a_field_with_a_very_long_name_that_has_to_wrap_somewhere=value")
	for i := range 12 {
		pipeline := fmt.Sprintf("features/backfill-embeddings-for-recommendations-%02d", i)
		create := []string{"pipeline", "create", pipeline}
		for j := range 3 {
			workload := fmt.Sprintf("embedding-worker-on-preemptible-gpu-pool-%02d", 3*i+j)
			c.Hizo(t, "workload", "create", "features/"+workload)
			create = append(create, "--identity", workload)
		}
		c.Hizo(t, create...)
		c.Hizo(t, "pipeline", "env", "set", pipeline, "TOKEN=hizo://"+longSecret+"#token")
	}
}

func TestSecretTabsFitAndAreAccessible(t *testing.T) {
	Full(t)
	c := Start(t)
	populateSecret(t, c)
	p := c.As(t, "SecurityEngineer", "Auditor")
	for _, tab := range []string{"Fields", "Rotation", "Access", "Versions", "Activity"} {
		openSecret(p, "features/feature-db", tab)
		inspectSecret(p, strings.ToLower(tab))
	}
	openSecret(p, longSecret, "Fields")
	inspectSecret(p, "long-fields")
	p.Click("Copy reference")
	inspectSecret(p, "references")
	openSecret(p, longSecret, "Access")
	p.Wait("5 more pipelines")
	p.Until(`document.querySelectorAll(".graph .node").length == 1 + 8 + 8`)
	inspectSecret(p, "long-access")
}
