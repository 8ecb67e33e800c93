package browser

import (
	"fmt"
	"path/filepath"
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

// findFromNow starts on the home page ("Now") and navigates to the page of the named object.
func findFromNow(p *Page, name string) {
	p.t.Helper()
	p.Go("/")
	p.clicks = 0
	p.Type("css=#q", name)
	p.Click("css=[role=search] button")
	p.Click(name)
}

// sendForm fills in a form from pairs of field name and text, submits it, and waits for the result.
func sendForm(p *Page, form string, fields ...string) {
	p.t.Helper()
	for i := 0; i < len(fields); i += 2 {
		p.Type(fmt.Sprintf("css=%s > label [name=%s]", form, fields[i]), fields[i+1])
	}
	p.Click("css=" + form + " > button")
	p.Until(`!document.querySelector("[aria-busy=true]")`)
}

func waitIn(p *Page, selector, text string) {
	p.t.Helper()
	p.Until(fmt.Sprintf("document.querySelector(%q).innerText.includes(%q)", selector, text))
}

func TestRotationIsSeenLive(t *testing.T) {
	j := newProject(t, "speech")
	p, owner := j.As(t, "SecurityEngineer"), j.As(t, "PipelineOwner")
	j.consumer()
	slow := j.consumer()
	findFromNow(p, j.secret)
	p.Wait("This secret is not rotated")
	j.Hizo(t, "rotation", "set", j.secret, "--every", "720h", "--target", "generated", "--field", "password", "--grace",
		"0s", "--wait-for-consumers")
	p.Wait("2 of 2 consumers")
	slow(syscall.SIGSTOP)
	p.Click("Rotate now")
	p.AtMostClicks(4)
	p.Wait("1 of 2 consumers")
	p.Wait("The old value waits for consumers")
	waitIn(p, "#consumers", "version 2\nholds it up")
	p.Screenshot("rotation")

	findFromNow(owner, j.pipeline)
	waitIn(owner, "#consumers", "old version 2")
	waitIn(owner, "#variables", "being rotated (the old value ends by")
	owner.AtMostClicks(4)

	slow(syscall.SIGCONT)
	p.Wait("2 of 2 consumers")
	p.Wait("Rotation 1 was finished")
	owner.WaitGone("old version")
	owner.WaitGone("being rotated")
	sendForm(p, "#pause")
	waitIn(p, "#rotation .facts", "paused")
	sendForm(p, "#pause")
	p.WaitGone("paused")
}

func TestFailedRotationIsSeenLive(t *testing.T) {
	Full(t)
	j := newProject(t, "broken")
	// Ignore the error: the rotation is stored even though its dry run fails.
	_, _ = j.Try("", "rotation", "set", j.secret, "--every", "720h", "--target", "postgresql",
		"--option", "host=127.0.0.1", "--option", "port=1", "--option", "tls=disable", "--option", "database=train")
	defer j.Hizo(t, "rotation", "delete", j.secret, "--force", "--yes")
	p := j.As(t, "SecurityEngineer")
	p.Go("/secret?name=" + j.secret)
	sendForm(p, "#rotate")
	p.Wait("It failed at")
	p.Wait("Next try")
	waitIn(p, "#rotate", "Try now")
	sendForm(p, "#rotate")
	waitIn(p, "#rotate", "This is rotation")
	p.Wait("Tries: 2")
}

func TestAccessIsShownTestedAndRevoked(t *testing.T) {
	j := newProject(t, "vision")
	j.Hizo(t, "workload", "create", "vision/notebook")
	j.Hizo(t, "user", "create", "leaver", "--no-password")
	j.Hizo(t, "role", "grant", "SecurityEngineer", "leaver")
	p := j.As(t, "SecurityEngineer")
	findFromNow(p, j.secret)
	waitIn(p, "#access", "workload/vision/job\truns the pipeline vision/train")
	p.AtMostClicks(4)

	p.Click("Try a draft policy")
	sendForm(p, "#draft", "policy", "swap", "text", "permit(")
	waitIn(p, "#draft .bad", "swap")
	sendForm(p, "#draft", "text",
		`permit(principal == Hizo::Workload::"vision/notebook", action == Hizo::Action::"inject", resource in Hizo::Vault::"vision");
forbid(principal == Hizo::Workload::"vision/job", action == Hizo::Action::"inject", resource);`)
	p.Wait("gains access\tworkload/vision/notebook")
	p.Wait("loses access\tworkload/vision/job")
	p.Axe()
	p.Screenshot("draft")
	j.gets("PGPASSWORD", "first-password")
	sendForm(p, "#put-policy", "reason", "move to the notebook")
	j.gets("PGPASSWORD", "forbidden by policy swap")

	takeAway := func(key string) {
		t.Helper()
		row := "[data-key='" + key + "']"
		p.Click("css=" + row + " summary")
		sendForm(p, row+" form", "reason", "no longer needed")
		p.Until(fmt.Sprintf("!document.querySelector(%q)", row))
		p.Click("Close")
	}
	takeAway("workload/vision/notebook policy swap")
	takeAway("user/leaver role SecurityEngineer")
	takeAway("workload/vision/job pipeline vision/train")
	j.gets("P", "cannot inject", "-e", "P=hizo://vision/db#password")
	p.Click("Grant it to a pipeline")
	sendForm(p, "#grant", "pipeline", j.pipeline, "variable", "PGUSER", "field", "username", "reason", "it logs in")
	j.gets("PGUSER", "trainer")
	waitIn(p, "#given", "workload/vision/job\tinject: password, version 2")

	p.Click("Delete, restore or destroy")
	for _, step := range [][4]string{
		{"Destroy", "1", "No run gets version 1", "trainer"},
		{"Delete", "2", "workload/vision/job can no longer run vision/train", "deleted"},
		{"Restore", "2", "workload/vision/job gets it again", "trainer"},
	} {
		sendForm(p, "#preview", "change", step[0], "version", step[1])
		p.Wait(step[2])
		sendForm(p, "#change-version", "reason", "tidying up")
		j.gets("PGUSER", step[3])
	}
	waitIn(p, "#versions", "1 destroyed")
}
