package servertest

import (
	"crypto/rand"
	"fmt"
	"testing"
)

// JupyterHub is a JupyterHub server for tests. It runs behind its HTTP proxy, and stores its data
// in SQLite.
type JupyterHub struct {
	API
	Token string // API token of a service that has only the "tokens" scope
}

const hubConfig = `
c.JupyterHub.bind_url = %q
c.JupyterHub.hub_port = %d
c.ConfigurableHTTPProxy.api_url = "http://127.0.0.1:%d"
c.JupyterHub.ssl_cert, c.JupyterHub.ssl_key = "server.crt", "server.key"
c.JupyterHub.authenticator_class = "null"
c.JupyterHub.services = [{"name": "hizo", "api_token": %q}, {"name": "test", "api_token": %q}]
c.JupyterHub.load_roles = [
    {"name": "rotator", "scopes": ["tokens"], "services": ["hizo"]},
    {"name": "tester", "scopes": ["tokens", "admin:users"], "services": ["test"]},
]
`

// StartJupyterHub starts a hub for one test.
func StartJupyterHub(t testing.TB) *JupyterHub {
	t.Helper()
	tpl := apiTemplate(t, "jupyterhub", "jupyterhub", "/usr/bin")
	s, own := &JupyterHub{Token: rand.Text()}, rand.Text()
	s.authorization = func() string { return "token " + own }
	s.launch(t, tpl, "jupyterhub", func(dir string) []string {
		must(t, tpl.write(in(dir, "jupyterhub_config.py"),
			fmt.Appendf(nil, hubConfig, URL(s.Port), sidePort(t), sidePort(t), s.Token, own)))
		return []string{"env", "-C", dir, "PATH=/usr/bin:/bin", "NODE_PATH=/usr/share/nodejs", tpl.bin}
	}, func() error { return s.Login(own) })
	return s
}

// Login returns nil if the hub accepts the token, and the hub's error otherwise.
func (s *JupyterHub) Login(token string) error {
	_, err := s.request("token "+token, "GET", "/hub/api/user", nil)
	return err
}
