package browser

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

// populateSecrets fills the vault "vision" with secrets in each state of the table.
func populateSecrets(t *testing.T, c *Cluster) {
	c.Hizo(t, "vault", "create", "vision")
	for _, s := range []struct{ path, description, fields, expires, every string }{
		{"cache", "Redis for embeddings", "username password", "", "7d"},
		{"datasets-s3", "Training images bucket", "region access_key password", "", "1d"},
		{"feature-db", "PostgreSQL feature store", "api_token host username password", "12d", "30d"},
		{"huggingface", "Model downloads", "token", "3d", ""},
		{"label-queue", "RabbitMQ for annotation", "username password", "", "90d"},
		{"legacy-ftp", "Camera vendor uploads", "certificate username password", "2024-05-01", ""},
		{"wandb", "Experiment tracking", "api_key", "64d", ""},
		{
			"segmentation/experiments/panoptic-transformer-large-2026/evaluation-service-account-credentials",
			strings.Repeat("Issued by the platform team for the nightly evaluation. ", 4),
			"a_field_with_a_very_long_name_for_the_service_account", "20d", "",
		},
	} {
		secret, fields := "vision/"+s.path, strings.Fields(s.fields)
		file := strings.Join(fields, "="+sceneValue+"\n") + "=" + sceneValue
		c.HizoIn(t, file, "secret", "import", secret, "-", "--no-pipeline")
		annotate := []string{"secret", "annotate", secret, "--description", s.description}
		if s.expires != "" {
			annotate = append(annotate, fields[0], "--expires", s.expires)
		}
		c.Hizo(t, annotate...)
		if s.every != "" {
			c.Hizo(t, "rotation", "set", secret, "--every", s.every, "--target", "generated", "--field", "password")
		}
	}
	c.Hizo(t, "rotation", "pause", "vision/label-queue")
	c.Hizo(t, "secret", "get", "vision/cache", "--field", "password", "--reason", "check the connection")
}

func TestSecretsTable(t *testing.T) {
	c := Start(t)
	populateSecrets(t, c)
	p := c.As(t, "SecurityEngineer")
	p.Go("/secrets?vault=vision")
	p.Wait("8 secrets in the vault vision")
	p.Axe()
	p.Screenshot("secrets")
	p.Click("Actions for vision/cache")
	p.Wait("Rotate now")
	p.Axe()
	p.Press("Escape")

	p.Click("Expiring")
	p.WaitGone("wandb")
	p.Click("Expires")
	p.Until(`document.querySelector("tbody tr").dataset.key == "vision/legacy-ftp"`)
	p.Type("Filter by name", "hug")
	p.Press("Enter")
	p.Wait("1–1 of 1")
	c.HizoIn(t, "x", "secret", "put", "vision/hugin", "token=-", "--expires", "1d")
	p.Wait("1–2 of 2")

	// A page load counts only 50 secrets. The live update counts the rest.
	leader := c.Leader(t)
	for i := range 120 {
		must(t, c.Call(leader, "SecretService/Put",
			object{"vault": "vision", "path": "z" + strconv.Itoa(i), "text": object{"f": "x"}}, nil))
	}
	p.Go("/secrets")
	p.Wait("1–25 of 129")
	p.Click("Next")
	p.Wait("26–50 of 129")
}

func wantField(t *testing.T, c *Cluster, secret, field, want string) {
	t.Helper()
	if got := c.Hizo(t, "secret", "get", secret, "--field", field, "--reason", "test"); got != want {
		t.Errorf("%s#%s is %q, want %q", secret, field, got, want)
	}
}

func TestNewSecret(t *testing.T) {
	c := Shared(t)
	c.Hizo(t, "vault", "create", "vision-new")
	p := c.As(t, "SecurityEngineer")
	p.Click("Secrets")
	p.Click("New secret")
	p.Type("vault", "vision-new")
	p.Type("path", "Bad Name")
	p.Type("description", "Model registry")
	p.Type("field", "username")
	p.Type("value", "lost")
	p.Click("Add field")
	const second = "css=#new-fields > :last-child "
	p.Type(second+"[name=field]", "key")
	p.Eval(`document.querySelectorAll("[name=expires]")[1].value = "2030-06-30"`, nil)
	p.Type("owner", "platform")
	p.Press("Enter")
	p.Until(`document.querySelector("[name=path]").ariaInvalid && !document.querySelector("[name=value]").value`)
	p.Axe()
	p.Screenshot("new-secret")

	p.Type("path", "registry")
	p.Type("css=[name=value]", "trainer")
	p.Type(second+"[name=value]", "first line\nsecond line\n")
	p.Click("Create secret")
	p.Wait("starts or ends with white space")
	p.Click("Remove white space")
	p.Until(`location.pathname == "/secret"`)
	p.AtMostClicks(5)
	wantField(t, c, "vision-new/registry", "key", "first line\nsecond line")
	p.Go("/secrets?vault=vision-new")
	p.Wait("Model registry")
	p.Until(`document.querySelector(".expiring").innerText == "key"`)
}

// drop drags a file from outside the browser onto an element.
func drop(p *Page, selector, file string) {
	var at struct{ X, Y float64 }
	p.Until(`document.querySelector(` + jsString(selector) + `)`)
	p.Eval(`document.querySelector(`+jsString(selector)+`).getBoundingClientRect().toJSON()`, &at)
	for _, event := range []string{"dragEnter", "dragOver", "drop"} {
		p.CDP("Input.dispatchDragEvent", object{
			"type": event, "x": at.X + 10, "y": at.Y + 10,
			"data": object{"items": []object{}, "files": []string{file}, "dragOperationsMask": 1},
		}, nil)
	}
}

func TestImportDotenv(t *testing.T) {
	c, file := Shared(t), filepath.Join(t.TempDir(), ".env")
	c.Hizo(t, "vault", "create", "vision-import")
	write := func(text string) { must(t, os.WriteFile(file, []byte(text), 0o600)) }
	p := c.As(t, "SecurityEngineer")
	p.Click("Secrets")
	p.Click("Import")
	p.Type("vault", "vision-import")
	p.Type("path", "train")
	write("HF_TOKEN=" + sceneValue + "\nWANDB_API_KEY='two\nlines'\nLD_PRELOAD=x\nstray\n")
	drop(p, "#import-file", file)
	p.Wait("New secret vision-import/train")
	p.Wait("controls which code runs")
	if strings.Contains(p.HTML(), sceneValue) {
		t.Error("the preview has a value")
	}
	p.Axe()
	p.Screenshot("import")
	p.Click("Import")
	p.Wait("Imported 3 fields")
	p.AtMostClicks(5)
	p.Axe()
	p.Screenshot("imported")
	wantField(t, c, "vision-import/train", "WANDB_API_KEY", "two\nlines")
	if got := c.Hizo(t, "pipeline", "show", "vision-import/train"); !strings.Contains(got, "vision-import/train#*") {
		t.Errorf("the pipeline lacks the reference: %s", got)
	}
	p.Click("Done")
	p.Until(`!document.querySelector("dialog")`)

	p.Go("/secrets?vault=vision-import&dialog=import")
	p.Type("path", "train")
	p.Type("file", "A=1\nB='open")
	p.Click("Review import")
	p.Wait("Line 2: a quote is not closed")
	write("HF_TOKEN=second\n")
	p.Upload("Choose a file", file)
	p.Wait("Overwrite")
	p.Click("Remove stored fields") // the preview is out of date
	p.Click("Review import")
	p.Wait("New version of")
	p.Click("Import")
	p.Wait("Imported 1 field")
	wantField(t, c, "vision-import/train", "HF_TOKEN", "second")
}
