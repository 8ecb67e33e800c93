package browser

import (
	"strings"
	"testing"
)

func TestPipelineOwnerFindsOutAndAsks(t *testing.T) {
	j := newProject(t, "ranking")
	j.gets("PGPASSWORD", "first-password")
	j.gets("U", "cannot inject", "-e", "U=hizo://ranking/db#username")
	p, engineer := j.As(t, "PipelineOwner"), j.As(t, "SecurityEngineer")
	grant := func(from string) {
		t.Helper()
		engineer.Go(p.read(`document.querySelector("` + from + ` [data-link]").textContent`))
		sendForm(engineer, "#grant", "reason", "was asked for")
		waitIn(engineer, "#grant .good", "pipeline")
	}

	findFromNow(p, j.pipeline)
	p.Wait("The next run gets all its variables")
	waitIn(p, "#variables", "PGPASSWORD\tgets it\tsecret\thizo://ranking/db#password\t2")
	waitIn(p, "#runs", "workload/ranking/job")
	waitIn(p, "#denials", "hizo://ranking/db#username\nthe pipeline does not have this")
	p.Click("Link for a SecurityEngineer")
	p.AtMostClicks(4)
	grant("#denials")
	j.gets("USERNAME", "trainer")

	findFromNow(p, j.pipeline)
	sendForm(p, "#declare", "variable", "WANDB_API_KEY", "reason", "to track runs")
	p.Wait("WANDB_API_KEY is not declared yet")
	grant("#declare")
	key := t.TempDir() + "/pipeline.pub"
	j.Hizo(t, "pipeline", "key", j.pipeline, "-o", key)
	encrypted := j.HizoIn(t, "tracking-key", "pipeline", "encrypt", "--pipeline", j.pipeline, "--name", "WANDB_API_KEY",
		"--key", key, "--expires", "6d")
	sendForm(p, "#declare", "encrypted", strings.TrimSpace(encrypted))
	p.Wait("it ends in 6 days")
	p.AtMostClicks(4)
	j.gets("WANDB_API_KEY", "tracking-key")

	j.Hizo(t, "pipeline", "env", "set", j.pipeline, "PGHOST=hizo://ranking/db#host")
	p.Wait("The next run will be denied")
	p.Wait("version 2 has no field host")
	if out, err := j.Try("", "pipeline", "check", j.pipeline); err == nil ||
		!strings.Contains(out, "version 2 has no field host") {
		t.Errorf("the command line: %s, %v", out, err)
	}
	if html := p.HTML(); strings.Contains(html, "first-password") || strings.Contains(html, "tracking-key") {
		t.Error("the page has a value")
	}

	j.Hizo(t, "pipeline", "create", "ranking/new")
	engineer.Go("/pipeline?name=ranking/new&ask=user/" + p.User)
	engineer.Wait("Three commands lead to a first run")
	sendForm(engineer, "#grant", "reason", "was asked for")
	engineer.Wait("Run by user/" + p.User)
}
