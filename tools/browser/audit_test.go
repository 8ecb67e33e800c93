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

func TestLogShowsAndProves(t *testing.T) {
	c := Shared(t)
	p, state := c.As(t, "Auditor"), auditorState(t, c)
	c.Hizo(t, "vault", "create", "ledger")
	c.HizoIn(t, "canary-of-the-ledger", "secret", "put", "ledger/db", "password=-")
	p.Click("Log")
	p.Type("Resource", "ledger/dv")
	p.Press("Enter")
	p.Wait(`did you mean "ledger/db"`)
	p.Type("Resource", "ledger/db")
	p.Press("Enter")
	p.Wait("No record matches") // the search lists only released values and denials, not puts
	p.Wait("where the log begins")
	c.Hizo(t, "secret", "get", "ledger/db", "--field", "password", "--reason", "<b>the yearly review</b>")
	p.Wait("ledger/db@1")
	p.Click("Everything")
	p.Until(`document.querySelectorAll("#tail tbody tr").length == 2`)

	p.Click("css=#tail td a")
	p.Wait("<b>the yearly review</b>")
	if !*full { // use an old record, because the next checkpoint takes up to ten seconds
		p.Go("/log/record?sequence=1")
	}
	p.Wait("A checkpoint covers this record")
	p.Click("Check the proof")
	p.Wait("Not proven. Choose the state file")
	p.Upload("State file", state)
	p.Click("Check the proof")
	p.Wait("Proven: ")
	p.Axe()
	p.Screenshot("log-proof")

	saved := func(link string) string {
		file := t.TempDir() + "/saved"
		must(t, os.WriteFile(file, []byte(p.read("fetch("+locate("a", link)+".href).then(r => r.text())")), 0o600))
		return file
	}
	proof := saved("Save the proof")
	p.Click("Log")
	if note, _ := os.ReadFile(saved("Keep the checkpoint")); !strings.HasPrefix(string(note), "hizo/") ||
		!strings.Contains(string(note), "\n— n") {
		t.Errorf("the checkpoint: %q", note)
	}
	c.Hizo(t, "audit", "verify", saved("Export the log"), "--trust", c.Dir+"/trust")

	openChecker(t, c, p)
	p.Upload("Proof file", proof)
	p.Upload("State file", state)
	p.Click("Check the proof")
	p.Wait("Proven: ")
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
