package servertest

import (
	"crypto/rand"
	"fmt"
	"strings"
	"testing"
)

// Etcd is a member of an etcd cluster with authentication enabled.
type Etcd struct {
	API
	User, Password string // an administrator's credentials
}

// StartEtcd starts a cluster for one test.
func StartEtcd(t testing.TB, members int) []*Etcd {
	t.Helper()
	tpl := apiTemplate(t, "etcd-server", "etcd")
	var peers []string
	for i := range members {
		peers = append(peers, fmt.Sprintf("m%d=http://%s:%d", i, Host, sidePort(t)))
	}
	var all []*Etcd
	password := rand.Text()
	for _, peer := range peers {
		name, address, _ := strings.Cut(peer, "=")
		s := &Etcd{User: "root", Password: password}
		s.authorization = func() string {
			// Ignore the error: the login fails until authentication is enabled, and no token is
			// needed before then.
			token, _ := s.token(s.User, s.Password)
			return token
		}
		all = append(all, s)
		s.launch(t, tpl, "etcd", func(dir string) []string {
			return []string{
				tpl.bin, "--name", name, "--data-dir", in(dir, "data"), "--initial-cluster", strings.Join(peers, ","),
				"--listen-peer-urls", address, "--initial-advertise-peer-urls", address,
				"--listen-client-urls", URL(s.Port), "--advertise-client-urls", URL(s.Port),
				"--cert-file", in(dir, "server.crt"), "--key-file", in(dir, "server.key"),
				"--bcrypt-cost", "4", "--heartbeat-interval", "30", "--election-timeout", fmt.Sprint(300 * members),
				"--unsafe-no-fsync",
			}
		}, func() error {
			if len(all) < members {
				// Report every member but the last as ready immediately. No member responds until
				// there is a quorum, so only the last one is polled.
				return nil
			}
			_, err := s.request("", "POST", "/v3/cluster/member/list", map[string]any{})
			return err
		})
	}
	last := all[members-1]
	last.Do(t, "POST", "/v3/auth/user/add", map[string]any{"name": "root", "password": password})
	last.Do(t, "POST", "/v3/auth/user/grant", map[string]any{"user": "root", "role": "root"})
	last.Do(t, "POST", "/v3/auth/enable", map[string]any{})
	return all
}

// Login returns nil if the member accepts the login, and otherwise its error.
func (s *Etcd) Login(user, password string) error {
	_, err := s.token(user, password)
	return err
}

func (s *Etcd) token(user, password string) (string, error) {
	response, err := s.request("", "POST", "/v3/auth/authenticate", map[string]any{"name": user, "password": password})
	token, _ := response["token"].(string)
	return token, err
}
