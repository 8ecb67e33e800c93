package browser

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

// Password is the password of every user that Cluster.As creates.
const Password = "correct horse battery staple"

// person is a test user, with the passkey and cookies that are reused across tests.
type person struct {
	name                 string
	Credentials, Cookies []object
}

// As opens the home page, logged in as a user who has a passkey and exactly the given roles, such as
// "Auditor" or "Writer in VAULT". Tests that request the same roles share one user and session, so a
// test must not disable that user.
func (c *Cluster) As(t testing.TB, roles ...string) *Page {
	t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	p, key := c.Page(t), strings.Join(roles, " ")
	who := c.people[key]
	if who == nil {
		names := []string{"amara", "bjorn", "chiara", "deniz", "emeka", "farah", "goran", "hana"}
		who = &person{name: names[c.users%len(names)]}
		if c.users++; c.users > len(names) {
			who.name += fmt.Sprint(c.users)
		}
		c.HizoIn(t, Password+"\n", "user", "create", who.name, "--password-stdin")
		for _, role := range roles {
			args := strings.Fields(strings.Replace(role, " in ", " --vault ", 1))
			c.Hizo(t, append([]string{"role", "grant", args[0], who.name}, args[1:]...)...)
		}
		p.Login(who.name, Password)
		p.enroll(who.name)
		p.CDP("WebAuthn.getCredentials", object{"authenticatorId": p.Authenticator}, who)
		c.people[key] = who
	} else {
		for _, key := range who.Credentials {
			p.CDP("WebAuthn.addCredential", object{"authenticatorId": p.Authenticator, "credential": key}, nil)
		}
		p.CDP("Network.setCookies", object{"cookies": who.Cookies}, nil)
	}
	if p.Go("/"); p.read("location.pathname") != "/" { // a redirect means that the session is no longer valid
		p.Login(who.name, Password)
	}
	p.CDP("Network.getCookies", nil, who)
	p.User, p.clicks = who.name, 0
	return p
}

// Login logs in through the login form, and waits for the home page.
func (p *Page) Login(user, password string) {
	p.t.Helper()
	p.Go("/login")
	p.Type("css=#login [name=user]", user)
	p.Type("css=#login [name=password]", password)
	p.Press("Enter")
	p.Until(`location.pathname == "/"`)
}

// enroll registers a passkey for the user, through a one-time link created by the user "admin".
func (p *Page) enroll(user string) {
	p.t.Helper()
	p.Go("/link#" + p.c.linkCode(p.t, user))
	p.Click("Add a passkey")
	p.Until(`location.pathname == "/account"`)
}

func (c *Cluster) linkCode(t testing.TB, args ...string) string {
	t.Helper()
	var link struct{ Code string }
	must(t, json.Unmarshal([]byte(c.Hizo(t, append([]string{"user", "link", "--format", "json"}, args...)...)), &link))
	return link.Code
}
