package browser

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// populatePipelines creates pipelines and workloads in each state, in the vault nlp.
func populatePipelines(t *testing.T, c *Cluster) {
	const long = "multilingual-summarization-evaluation-nightly-eu-west-1-spot-gpu"
	for line := range strings.Lines(`vault create nlp
secret put nlp/corpus-db username=train password=x host=pg.example.com
secret put nlp/huggingface HF_TOKEN=x
secret put nlp/datasets-s3 AWS_ACCESS_KEY_ID=x AWS_SECRET_ACCESS_KEY=x
secret put nlp/vendors/annotation/` + long + ` api_key=x
auth issuer put nlp-k8s --url https://kubernetes.nlp.example.com
auth issuer put nlp-gitlab --url https://gitlab.nlp.example.com --once
workload create nlp/trainer
workload create nlp/inference
workload create nlp/airflow
workload create nlp/legacy-crawler
workload create nlp/` + long + `
workload disable nlp/legacy-crawler
auth binding put nlp/trainer-pod --issuer nlp-k8s --workload trainer --match kubernetes.io.namespace=nlp --match kubernetes.io.serviceaccount.name=trainer
auth binding put nlp/trainer-ci --issuer nlp-gitlab --workload trainer --match project_path=nlp/summarizer --match ref=main --match ref_type=branch
auth binding put nlp/inference --issuer nlp-k8s --workload inference --match kubernetes.io.namespace=serving --match kubernetes.io.serviceaccount.name=inference
auth binding put nlp/` + long + ` --issuer nlp-gitlab --workload ` + long + ` --match project_path=nlp/` + long + `
pipeline create nlp/fine-tune --identity trainer
pipeline allow nlp/fine-tune user/admin
pipeline env set nlp/fine-tune PGUSER=hizo://nlp/corpus-db#username PGPASSWORD=hizo://nlp/corpus-db#password HF_TOKEN=hizo://nlp/huggingface#HF_TOKEN hizo://nlp/datasets-s3#*
pipeline create nlp/serve --identity inference
pipeline env set nlp/serve HF_TOKEN=hizo://nlp/huggingface#HF_TOKEN
pipeline create nlp/tokenize --identity airflow --identity legacy-crawler
pipeline env set nlp/tokenize PGPORT=hizo://nlp/corpus-db#port DATABASE_URL=postgres://train:{hizo://nlp/corpus-db#password}@db/corpus WANDB_API_KEY=encrypted
pipeline create nlp/distill
pipeline create nlp/` + long + ` --identity ` + long + `
pipeline env set nlp/` + long + ` ANNOTATION_VENDOR_API_KEY_FOR_MULTILINGUAL_EVALUATION=hizo://nlp/vendors/annotation/` + long + `#api_key`) {
		c.Hizo(t, strings.Fields(line)...)
	}
	token := logInWorkload(t, c, "nlp/trainer")
	if _, err := c.Try("", "--token-file", token, "run", "-e", "H=hizo://nlp/corpus-db#host", "--", "true"); err == nil {
		t.Fatal("the job gets what nobody has granted")
	}
	holdJob(t, c, token, "nlp/huggingface")
	c.Hizo(t, "secret", "set", "nlp/huggingface", "HF_TOKEN=y")
}

// logInWorkload logs in with a secret ID, and returns the token's file.
func logInWorkload(t *testing.T, c *Cluster, workload string) string {
	token := t.TempDir() + "/token"
	c.HizoIn(t, c.Hizo(t, "workload", "secret-id", workload), "--token-file", token, "login", "--workload", workload,
		"--secret-id-file=-")
	return token
}

// holdJob starts a job that runs until the test ends, and waits until it is a consumer of a secret.
func holdJob(t *testing.T, c *Cluster, token, secret string) {
	job := c.Command(t, "--token-file", token, "run", "--hold", "--", "cat")
	input, err := job.StdinPipe()
	must(t, errors.Join(err, job.Start()))
	t.Cleanup(func() { _, _ = input.Close(), job.Wait() })
	must(t, retry(waitTimeout, func() error {
		if !strings.Contains(c.Hizo(t, "secret", "consumers", secret), "workload/") {
			return errors.New("the job is no consumer")
		}
		return nil
	}))
}

// jobGets runs a job, and checks the value of a variable. If the run is denied, the value is "denied".
func jobGets(t *testing.T, c *Cluster, variable, want string, command ...string) {
	t.Helper()
	got, err := c.Try("", append(command, "--", "printenv", variable)...)
	if err != nil {
		got = "denied"
	}
	if strings.TrimSpace(got) != want {
		t.Fatalf("%s of a job is %q, want %q: %v", variable, got, want, err)
	}
}

// waitInPart waits until an element shows a text.
func waitInPart(p *Page, selector, text string) {
	p.t.Helper()
	p.Until(fmt.Sprintf("document.querySelector(%q)?.innerText.includes(%q)", selector, text))
}

func TestCreateAPipelineAndRunAJob(t *testing.T) {
	c := Shared(t)
	c.Hizo(t, "vault", "create", "nlp-new")
	c.Hizo(t, "vault", "delegate", "nlp-new")
	c.Hizo(t, "secret", "put", "nlp-new/db", "password=first-password", "username=trainer")
	c.Hizo(t, "secret", "put", "nlp-new/hub", "HF_TOKEN=first-token")
	p := c.As(t, "SecurityEngineer in nlp-new")
	token := t.TempDir() + "/token"
	c.HizoIn(t, Password+"\n", "--token-file", token, "login", "--user", p.User, "--password-stdin")

	p.Click("Pipelines")
	p.Wait("No pipelines yet")
	p.Screenshot("pipelines-empty")
	p.Click("New pipeline")
	p.Type("Name", "train")
	p.Type("secret", "nlp-new/db")
	p.Click("password")
	p.Type("Variable for password", "PATH")
	p.Press("Enter")
	waitInPart(p, ".field-error", "controls which code")
	p.Type("Variable for password", "PGPASSWORD")
	p.Click("Create pipeline")
	waitInPart(p, "h1", "Ready")
	p.AtMostClicks(4)
	run := strings.Fields(strings.TrimSuffix(p.read(`document.querySelector("#command pre").innerText`), " -- COMMAND"))
	run = append([]string{"--token-file", token}, run[1:]...)
	jobGets(t, c, "PGPASSWORD", "first-password", run...)
	jobGets(t, c, "DB_USERNAME", "denied", run...)

	p.Go("/")
	p.Click("Pipelines")
	p.Click("css=tbody .name")
	p.Click("Grant references")
	p.Type("secret", "nlp-new/hub")
	p.Wait("HF_TOKEN")
	p.Click("Grant")
	waitInPart(p, "#variables", "hizo://nlp-new/hub#HF_TOKEN")
	p.AtMostClicks(4)
	jobGets(t, c, "HF_TOKEN", "first-token", run...)
	waitInPart(p, "#runs", p.User)

	p.Click("Remove HF_TOKEN")
	p.Click("Remove variable")
	p.WaitGone("hizo://nlp-new/hub")
	jobGets(t, c, "HF_TOKEN", "denied", run...)

	runner := c.As(t, "Writer in nlp-new")
	p.Click("Allow to run")
	p.Type("runner", runner.User)
	p.Press("Enter")
	waitInPart(p, "#runners", runner.User)
	runner.Click("Pipelines")
	runner.Wait("hizo run --pipeline nlp-new/train -- COMMAND")
	runner.Screenshot("pipelines-runner")
	runner.Click("css=tbody .name")
	runner.Wait("Log in with hizo login")

	p.Click("Remove user/" + p.User)
	p.Click("Remove access")
	p.Wait("may no longer run")
	jobGets(t, c, "PGPASSWORD", "denied", run...)

	p.Click("More actions")
	p.Click("Delete pipeline")
	p.Wait("can never be decrypted again")
	p.Click("Delete pipeline")
	p.Wait("No pipelines yet")
}

func TestCreateAWorkloadAndLogIn(t *testing.T) {
	const vault = "nlp-github" // also the issuer's name
	c := Shared(t)
	c.Hizo(t, "vault", "create", vault)
	c.Hizo(t, "secret", "put", vault+"/hub", "HF_TOKEN=first-token")
	c.Hizo(t, "workload", "create", vault+"/old")
	token := scene{vault: vault, workload: "old"}.trust(t, c)
	run := []string{"run", "--workload-token", token, "--as", vault + "/release"}
	c.Hizo(t, "auth", "binding", "delete", vault+"/ci", "--yes")

	p := c.As(t, "SecurityEngineer")
	p.Click("Workloads")
	p.Click("New workload")
	p.Type("Name", "release")
	p.Type("vault", vault)
	p.Type("platform", "SPIFFE")
	p.Wait("hizo auth issuer put spiffe")
	p.Screenshot("new-workload-no-issuer")
	p.Type("platform", "GitHub Actions")
	p.Type("Repository", "org/model")
	p.Type("issuer", vault)
	p.Click("Create workload")
	p.Wait("hizo run --github --as " + vault + "/release")
	p.AtMostClicks(3)
	p.Wait("No login in the audit log")

	p.Click("Create a pipeline")
	p.Type("Name", "release")
	p.Type("secret", vault+"/hub")
	p.Wait("HF_TOKEN")
	p.Click("Create pipeline")
	p.Click("css=#runners li b a")
	jobGets(t, c, "HF_TOKEN", "first-token", run...)
	p.Wait("Last login")

	p.Click("Delete " + vault + "/release-" + vault)
	p.Click("Delete binding")
	p.Wait("No bindings")
	jobGets(t, c, "HF_TOKEN", "denied", run...)
	p.Click("Add binding")
	p.Type("platform", "OIDC")
	p.Type("claim", "repository")
	p.Type("value", "org/model")
	p.Type("issuer", vault)
	p.Click("Add binding")
	waitInPart(p, "#bindings", "org/model")
	jobGets(t, c, "HF_TOKEN", "first-token", run...)

	p.Click("Activity")
	waitInPart(p, "#received", vault+"/hub")
	logInWorkload(t, c, vault+"/release")
	waitInPart(p, "#credentials", "By secret-id")

	c.Hizo(t, "workload", "disable", vault+"/release")
	p.Wait("This workload cannot log in")
	p.Click("Enable")
	p.Click("css=#open-dialog .primary")
	waitInPart(p, "h1", "Enabled")
	jobGets(t, c, "HF_TOKEN", "first-token", run...)
}

func TestPipelineOwnerFindsOutAndAsks(t *testing.T) {
	const pipeline = "nlp-ask/train"
	c := Shared(t)
	c.Hizo(t, "vault", "create", "nlp-ask")
	c.Hizo(t, "secret", "put", "nlp-ask/db", "password=first-password", "username=trainer")
	c.Hizo(t, "workload", "create", "nlp-ask/job")
	c.Hizo(t, "pipeline", "create", pipeline, "--identity", "job")
	c.Hizo(t, "pipeline", "env", "set", pipeline, "PGPASSWORD=hizo://nlp-ask/db#password")
	token := logInWorkload(t, c, "nlp-ask/job")
	run := []string{"--token-file", token, "run"}
	jobGets(t, c, "PGPASSWORD", "first-password", run...)
	jobGets(t, c, "U", "denied", "--token-file", token, "run", "-e", "U=hizo://nlp-ask/db#username")
	p, engineer := c.As(t, "PipelineOwner"), c.As(t, "SecurityEngineer")
	approve := func(from string) {
		t.Helper()
		p.Until(`document.querySelector("` + from + ` [data-link]")`)
		engineer.Go(p.read(`document.querySelector("` + from + ` [data-link]").textContent`))
		engineer.Wait("anyone can create such a link")
		engineer.Axe()
		engineer.Click("Grant")
		engineer.Until(`document.querySelector(".note.good")`)
	}

	p.Go("/pipeline?name=" + pipeline)
	waitInPart(p, "h1", "Ready")
	waitInPart(p, "#runs", "job")
	waitInPart(p, "#denials", "The pipeline does not have this")
	approve("#denials")
	jobGets(t, c, "DB_USERNAME", "trainer", run...)

	p.Click("Add encrypted variable")
	p.Type("variable", "WANDB_API_KEY")
	p.Click("Save variable")
	approve("dialog")
	key := t.TempDir() + "/pipeline.pub"
	c.Hizo(t, "pipeline", "key", pipeline, "-o", key)
	p.Type("encrypted", strings.TrimSpace(c.HizoIn(t, "tracking-key", "pipeline", "encrypt", "--pipeline", pipeline,
		"--name", "WANDB_API_KEY", "--key", key, "--expires", "6d")))
	p.Click("Save variable")
	p.Wait("Expires in 6 days")
	jobGets(t, c, "WANDB_API_KEY", "tracking-key", run...)

	holdJob(t, c, token, "nlp-ask/db")
	waitInPart(p, "#jobs", "v1, current")
	c.Hizo(t, "pipeline", "env", "set", pipeline, "PGHOST=hizo://nlp-ask/db#host")
	p.Wait("The next run will be denied")
	p.Wait("Version 1 has no field host")
	if html := p.HTML(); strings.Contains(html, "first-password") || strings.Contains(html, "tracking-key") {
		t.Error("the page has a value")
	}

	approve("#command")
	waitInPart(p, "#runners", p.User)
}

func TestPipelineAndWorkloadScreens(t *testing.T) {
	Full(t)
	c := Shared(t)
	populatePipelines(t, c)
	p := c.As(t, "SecurityEngineer")
	commands := map[string]bool{}
	const pipeline, workload = "/pipeline?name=nlp/fine-tune", "/workload?name=nlp/trainer"
	const long = "nlp/multilingual-summarization-evaluation-nightly-eu-west-1-spot-gpu"
	for name, address := range map[string]string{
		"pipelines":          "/pipelines?vault=nlp",
		"pipeline":           pipeline,
		"pipeline-failing":   "/pipeline?name=nlp/tokenize",
		"pipeline-empty":     "/pipeline?name=nlp/distill",
		"pipeline-long":      "/pipeline?name=" + long,
		"new-pipeline":       "/pipelines?vault=nlp&dialog=new-pipeline&d.secret=nlp/corpus-db",
		"encrypted-variable": pipeline + "&dialog=encrypted-variable&d.pipeline=nlp/fine-tune",
		"allow-runner":       pipeline + "&dialog=allow-runner&d.pipeline=nlp/fine-tune",
		"grant-reference":    pipeline + "&dialog=grant-reference&d.secret=nlp/corpus-db",
		"remove-variable":    pipeline + "&dialog=remove-variable&d.pipeline=nlp/fine-tune&d.variable=PGUSER",
		"new-binding":        workload + "&dialog=new-binding&d.workload=nlp/trainer&d.platform=oidc",
		"workloads":          "/workloads?vault=nlp",
		"workload":           workload,
		"workload-activity":  workload + "&tab=activity",
		"workload-disabled":  "/workload?name=nlp/legacy-crawler",
		"new-workload":       "/workloads?vault=nlp&dialog=new-workload&d.platform=kubernetes",
	} {
		p.Go(address)
		p.Axe()
		checkCommands(p, commands)
		p.Screenshot(name)
		checkWidths(p)
		p.SetViewport(1280, "light")
	}
}
