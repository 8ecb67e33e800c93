package browser

import (
	"encoding/json"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// This test follows a passkey in Chromium from the enrollment link to its revocation.
func TestLifeOfAPasskey(t *testing.T) {
	c := Shared(t)
	c.HizoIn(t, Password+"\n", "user", "create", "pia", "--password-stdin")
	c.Hizo(t, "role", "grant", "SecurityEngineer", "pia")
	c.Hizo(t, "vault", "create", "signed")
	c.HizoIn(t, "s3cret-signed", "secret", "put", "signed/db", "password=-")
	link := regexp.MustCompile(`http\S+`).FindString(c.Hizo(t, "user", "link", "pia", "--web", c.URL))
	_, code, _ := strings.Cut(link, "#")

	p := c.Page(t)
	p.Go(link)
	p.Wait("log in as pia")
	p.Login("pia", Password)
	p.Go(link)
	p.Type("label", "<b>laptop</b>")
	if strings.Contains(p.URL(), code) {
		t.Error("the code stays in the address")
	}
	p.Axe()
	p.Screenshot("link")
	p.Click("Add a passkey")
	p.Wait("<b>laptop</b>")
	p.Axe()
	p.Screenshot("account")
	p.Go(link)
	p.Wait("used up")

	p.Go("/secret?name=signed/db")
	p.Click("Reveal password")
	p.Type("Reason", "Störung 7")
	p.Press("Enter")
	p.Wait("s3cret-signed")
	records := c.Hizo(t, "audit", "search", "--principal", "user/pia", "--action", "reveal")
	record := regexp.MustCompile(`(?m)^(\d+) .*with a passkey`).FindStringSubmatch(records)
	if record == nil {
		t.Fatal(records)
	}
	id := regexp.MustCompile(`[0-9a-f]{32}`).FindString(c.Hizo(t, "user", "passkey", "list", "--user", "pia"))
	if out := c.Hizo(t, "user", "passkey", "verify", record[1]); id == "" || !strings.Contains(out, id) ||
		!strings.Contains(out, "Störung 7") {
		t.Errorf("passkey %q:\n%s", id, out)
	}
	token := cookieAtOtherAPIs(t, c, p)

	p.Go("/account")
	p.Click("Revoke")
	p.Type("Reason", "sold")
	p.Press("Enter")
	p.Wait("No passkey yet")
	c.Hizo(t, "user", "passkey", "verify", record[1])
	p.Click("Log out")
	p.Until(`location.pathname == "/login"`)
	for _, stolen := range []string{token, c.file("admin.token")} {
		p.Eval(`document.cookie = "__Host-hizo=`+stolen+`; Secure; Path=/"`, nil)
		if p.Go("/account"); p.read("location.pathname") != "/login" ||
			!strings.Contains(p.read("document.cookie"), stolen) {
			t.Errorf("with an ended session, or a token of the command line: %s", p.URL())
		}
	}
	must(t, filepath.WalkDir(c.Dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			if b, _ := os.ReadFile(path); strings.Contains(string(b), code) || strings.Contains(string(b), token) {
				t.Errorf("%s has the link's code or the session's token", path)
			}
		}
		return nil
	}))
}

// cookieAtOtherAPIs takes the token from the web UI's session cookie, and tries to use it with the
// JSON API and the Vault-compatible API. It returns the token.
func cookieAtOtherAPIs(t *testing.T, c *Cluster, p *Page) string {
	var jar struct {
		Cookies []struct {
			Value, SameSite  string
			HTTPOnly, Secure bool
		}
	}
	p.CDP("Network.getCookies", nil, &jar)
	if len(jar.Cookies) != 1 || !jar.Cookies[0].HTTPOnly || !jar.Cookies[0].Secure ||
		jar.Cookies[0].SameSite != "Strict" {
		t.Fatalf("cookies: %+v", jar)
	}
	var plan struct {
		Nodes []struct{ Name, Clients, Vault string }
	}
	must(t, json.Unmarshal([]byte(c.file("hizo-dev.json")), &plan))
	node := plan.Nodes[c.nodes[c.Leader(t)].Number-1]
	for _, endpoint := range [][3]string{
		{"POST", node.Clients + "/hizo.v1.SecretService/Reveal", `{"vault":"signed","path":"db","field":"password"}`},
		{"GET", node.Vault + "/v1/signed/data/db", ""},
	} {
		for token, works := range map[string]bool{jar.Cookies[0].Value: false, c.file("admin.token"): true} {
			r, err := http.NewRequest(endpoint[0], "https://"+endpoint[1], strings.NewReader(endpoint[2]))
			must(t, err)
			r.Header = http.Header{"Content-Type": {"application/json"}, "Authorization": {"Bearer " + token}}
			got, err := c.api.Do(r)
			must(t, err)
			body, _ := io.ReadAll(got.Body)
			must(t, got.Body.Close())
			if strings.Contains(string(body), "s3cret-signed") != works {
				t.Errorf("%s, should work: %t: %s", endpoint[1], works, body)
			}
		}
	}
	return jar.Cookies[0].Value
}

func TestRevokeAPasskeyOnTheCommandLine(t *testing.T) {
	c := Shared(t)
	c.Hizo(t, "user", "create", "paul", "--no-password")
	p := c.Page(t)
	p.Go(regexp.MustCompile(`/link#\S+`).FindString(c.Hizo(t, "user", "link", "paul", "--login")))
	p.Click("Add a passkey")
	p.Wait("The passkey is added")
	c.Hizo(t, "user", "passkey", "revoke", regexp.MustCompile(`[0-9a-f]{32}`).FindString(p.Text()), "--user", "paul")
	p.Go("/account")
	p.Wait("No passkey yet")
}
