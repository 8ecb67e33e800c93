package browser

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// auditorState runs `hizo audit verify` until the verifier's state file lists all three cluster
// members as signers. It returns the path of that file.
func auditorState(t *testing.T, c *Cluster) string {
	t.Helper()
	state := t.TempDir() + "/state.json"
	must(t, retry(waitTimeout, func() error {
		_, err := c.Try("", "audit", "verify", "--trust", c.Dir+"/trust", "--state", state, "--min-signers", "3")
		return err
	}))
	return state
}

// populateAudit adds reveals and denials to the audit log.
func populateAudit(t *testing.T, c *Cluster) {
	const long = "ranking/experiments/two-tower-retrieval/2026-q4/offline-evaluation-warehouse-credentials"
	c.Hizo(t, "vault", "create", "ranking")
	for secret, reason := range map[string]string{
		"ranking/clickstream-db": "INC-2291: the nightly export cannot log in", long: "Quarterly access review",
	} {
		c.HizoIn(t, sceneValue, "secret", "put", secret, "password=-")
		c.Hizo(t, "secret", "get", secret, "--field", "password", "--reason", reason)
	}
	c.Hizo(t, "workload", "create", "ranking/reranker")
	token := scene{vault: "ranking", workload: "reranker"}.trust(t, c)
	if _, err := c.Try("", "run", "--workload-token", token, "-e", "DB=hizo://ranking/clickstream-db#password",
		"--", "true"); err == nil {
		t.Fatal("the job got a secret without a grant")
	}
}

// saveDownload clicks a link or a button, and returns the path of the file that the browser saves.
func saveDownload(p *Page, name, pattern string) (file string) {
	p.t.Helper()
	dir := p.t.TempDir()
	p.CDP("Page.setDownloadBehavior", object{"behavior": "allow", "downloadPath": dir}, nil)
	p.Click(name)
	p.await(func() error {
		files, _ := filepath.Glob(filepath.Join(dir, pattern))
		if len(files) != 1 {
			return fmt.Errorf("%s has not saved %s", name, pattern)
		}
		file = files[0]
		return nil
	})
	return file
}

func wantInFile(t *testing.T, file string, texts ...string) {
	t.Helper()
	content, err := os.ReadFile(file)
	must(t, err)
	for _, text := range texts {
		if !strings.Contains(string(content), text) {
			t.Errorf("%s lacks %q:\n%.3000s", filepath.Base(file), text, content)
		}
	}
}

func TestAuditLogShowsAndProves(t *testing.T) {
	c := Shared(t)
	p, state := c.As(t, "Auditor"), auditorState(t, c)
	p.Allow("net::ERR_ABORTED")
	c.Hizo(t, "vault", "create", "ledger")
	c.HizoIn(t, "canary-of-the-ledger", "secret", "put", "ledger/db", "password=-")
	p.Click("Audit log")
	p.Click("Releases and denials")
	p.Type("Resource", "ledger/dv")
	p.Press("Enter")
	p.Wait(`did you mean "ledger/db"`)
	p.Axe()
	p.Type("Resource", "ledger/db")
	p.Press("Enter")
	p.Wait("No record matches") // a put is neither a release nor a denial
	c.Hizo(t, "secret", "get", "ledger/db", "--field", "password", "--reason", "<b>the yearly review</b>")
	p.Wait("ledger/db@1")
	p.Click("All")
	p.Click("24 h")
	const actions = `[...document.querySelectorAll("#records tbody code")].map(e => e.innerText).join()`
	p.Until(actions + ` == "reveal,put"`)
	p.Click("Export")
	wantInFile(t, saveDownload(p, "Matching records as CSV", "*.csv"), ",put,ledger/db,", "<b>the yearly review</b>")
	p.Press("Escape")
	p.Click("Time")
	p.Until(actions + ` == "put,reveal"`)
	p.Click("Custom")
	p.Until(locate("input", "until")) // the dialog has loaded
	p.Eval(locate("input", "until")+`.value = "2001-01-01T00:00"`, nil)
	p.Eval(locate("input", "since")+`.value = ""`, nil)
	p.Axe()
	p.Click("Apply")
	p.Wait("No record matches")
	p.Click("All time")
	p.Click("css=#records tr:last-child td a")
	p.Wait("<b>the yearly review</b>")
	if !*full { // use an old record, because the next checkpoint takes up to ten seconds
		p.Go("/audit/record?sequence=1")
	}
	p.Wait("A checkpoint covers this record")
	p.Click("Verify proof")
	p.Wait("Not proven. Choose the state file")
	p.Upload("State file", state)
	p.Click("Verify proof")
	p.Wait("Proven: ")
	p.Axe()
	p.Screenshot("audit-proof")

	proof := saveDownload(p, "Download the proof", "proof-*.json")
	p.Click("Audit log")
	p.Click("Export")
	p.Axe()
	wantInFile(t, saveDownload(p, "Signed checkpoint", "checkpoint-*.txt"), "hizo/", "\n— n")
	c.Hizo(t, "audit", "verify", saveDownload(p, "Whole log", "audit.jsonl"), "--trust", c.Dir+"/trust")

	openChecker(t, c, p)
	p.Upload("Proof file", proof)
	p.Upload("State file", state)
	p.Click("Check the proof")
	p.Wait("Proven: ")
}

func TestAuditReportDownload(t *testing.T) {
	c := Shared(t)
	populateAudit(t, c)
	auditorState(t, c) // waits for a checkpoint
	p := c.As(t, "Auditor")
	p.Allow("net::ERR_ABORTED")
	p.Click("Audit log")
	p.Screenshot("audit")
	p.Click("Audit report")
	p.Type("Vault", "ranking")
	p.Type("trust", "not the trust file")
	p.Click("Download report")
	p.Wait("This is not the trust file")
	p.Upload("Choose the trust file", c.Dir+"/trust")
	p.Until(`document.querySelector("#audit-trust").value`)
	p.Axe()
	p.Screenshot("audit-report")
	wantInFile(t, saveDownload(p, "Download report", "audit-report-ranking-*.html"),
		"Audit report: vault ranking", "INC-2291", "workload/ranking/reranker", "records verified", "its own log")
	p.AtMostClicks(5)

	// The trust file of another cluster must not pass.
	words := strings.Fields(c.file("trust"))
	p.Type("trust", words[0]+" "+words[1]+" "+strings.Repeat("0", len(words[2])))
	wantInFile(t, saveDownload(p, "Download report", "*.html"), "NOT VERIFIED")

	p.Go("/audit?vault=ranking")
	p.Wait("Denied")
	p.Screenshot("audit-vault")
}

func openChecker(t *testing.T, c *Cluster, p *Page) {
	file := t.TempDir() + "/checker.html"
	c.Hizo(t, "audit", "checker", "-o", file)
	p.Go("file://" + file)
}

// evidence combines the fields of an audit inclusion proof and of a verifier's state file.
type evidence struct {
	Record     object            `json:"record"`
	Leaf       []byte            `json:"leaf"`
	Path       [][]byte          `json:"path"`
	Checkpoint string            `json:"checkpoint"`
	Cluster    string            `json:"cluster"`
	Restore    string            `json:"restore"`
	Signers    map[string][]byte `json:"signers"`
}

func TestCheckerRejectsTamperedProofs(t *testing.T) {
	c := Shared(t)
	state, err := os.ReadFile(auditorState(t, c))
	must(t, err)
	p := c.Page(t)
	openChecker(t, c, p)
	var proof string
	check := func(what, want string, tamper func(*evidence)) {
		t.Helper()
		var e evidence
		must(t, json.Unmarshal([]byte(proof), &e))
		must(t, json.Unmarshal(state, &e))
		tamper(&e)
		text, err := json.Marshal(e)
		must(t, err)
		p.Eval(`for (const input of document.querySelectorAll("input")) input.dataset.json = `+jsString(string(text))+
			`; document.querySelector("button").click()`, nil)
		if got := p.read(`document.querySelector(".verdict").innerText`); !strings.Contains(got, want) {
			t.Errorf("%s: %q, want %q", what, got, want)
		}
	}
	var size int
	_, err = fmt.Sscan(strings.Split(c.Hizo(t, "audit", "checkpoint"), "\n")[1], &size)
	must(t, err)
	for _, sequence := range []int{0, size - 1, 5} {
		proof = c.Hizo(t, "audit", "prove", fmt.Sprint(sequence), "--format", "json")
		check("authentic", fmt.Sprintf("have signed record %d.", sequence), func(*evidence) {})
	}
	check("record", "not in the log", func(e *evidence) { e.Leaf[len(e.Leaf)-2] ^= 2 })
	check("longer record", "no known format", func(e *evidence) { e.Leaf = append(e.Leaf, 0) })
	check("text", "The principal in", func(e *evidence) { e.Record["principal"] = "user/mallory" })
	check("outcome", "The outcome in", func(e *evidence) { e.Record["outcome"] = "denied" })
	check("hash", "not in the log", func(e *evidence) { e.Path[1][0] ^= 1 })
	check("shorter path", "wrong length", func(e *evidence) { e.Path = e.Path[1:] })
	check("longer path", "wrong length", func(e *evidence) { e.Path = append(e.Path[:1:1], e.Path...) })
	check("checkpoint", "is wrong", func(e *evidence) {
		e.Checkpoint = strings.Replace(e.Checkpoint, "time ", "time 1", 1)
	})
	check("cluster", "another log", func(e *evidence) { e.Cluster += "0" })
	check("restore", "another log", func(e *evidence) { e.Restore = "1" })
	check("no members", "not of a member", func(e *evidence) { clear(e.Signers) })
	first := func(times int) func(*evidence) {
		return func(e *evidence) {
			text, signatures, _ := strings.Cut(e.Checkpoint, "\n\n")
			e.Checkpoint = text + "\n\n" + strings.Repeat(strings.SplitAfter(signatures, "\n")[0], times)
		}
	}
	check("no signature", "no known format", first(0))
	check("minority", "Only 1 of 3", first(1))
	check("one signature twice", "two signatures", first(2))

	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	public, err := x509.MarshalPKIXPublicKey(key.Public())
	must(t, err)
	sign := func(e *evidence) {
		text, _, _ := strings.Cut(e.Checkpoint, "\n\n")
		digest, hint := sha256.Sum256([]byte(text+"\n")), sha256.Sum256(e.Signers["n1"])
		var der []byte
		for der == nil || der[3] >= 32 { // find a signature whose r is shorter than 32 bytes (1 in 512)
			der, err = ecdsa.SignASN1(rand.Reader, key, digest[:])
			must(t, err)
		}
		e.Checkpoint = text + "\n\n— n1 " + base64.StdEncoding.EncodeToString(append(hint[:4], der...)) + "\n"
	}
	check("another key", "of n1 is wrong", sign)
	check("half of the members", "Only 1 of 2", func(e *evidence) {
		e.Signers = map[string][]byte{"n1": public, "n2": public}
		sign(e)
	})
	check("a short number", "Proven: 1 of 1", func(e *evidence) {
		e.Signers = map[string][]byte{"n1": public}
		sign(e)
	})
	p.Axe()
}
