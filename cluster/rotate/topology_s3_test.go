package rotate_test

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/s3"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/crypto/secret"
)

func TestTopologyS3(t *testing.T) {
	s := servertest.StartS3(t, 2)
	valueOf := func(k servertest.AccessKey) target.Value {
		return target.Value{
			"access_key_id": secret.Copy([]byte(k.ID)), "secret_access_key": secret.Copy([]byte(k.Secret)),
		}
	}
	var serving []*servertest.Gateway
	users := 0
	try := func(name string, change func(t *testing.T, l *topology, user string)) {
		t.Run(name, func(t *testing.T) {
			if change != nil {
				long(t)
			}
			users, serving = users+1, s.Gateways
			user := fmt.Sprint("train", users)
			l := topology{
				target:  s3.New(target.Guard{Allow: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}}),
				options: s.Config(), first: valueOf(s.User(t, user)),
				login: func(v target.Value) (results []error) {
					key := servertest.AccessKey{
						ID: string(v["access_key_id"].Reveal()), Secret: string(v["secret_access_key"].Reveal()),
					}
					for _, g := range serving {
						results = append(results, g.Login(key))
					}
					return results
				},
			}
			if change != nil {
				change(t, &l, user)
			}
			l.run(t)
		})
	}
	try("two gateways", nil)
	try("with an administrator", func(_ *testing.T, l *topology, user string) {
		l.admin, l.options["username"] = valueOf(s.Root), user
	})
	try("at the limit of two keys", func(t *testing.T, l *topology, user string) { l.rejection = s.Key(t, user).ID })
	try("a policy shuts the node out", func(t *testing.T, l *topology, user string) {
		s.Policy(t, user, "network",
			`"Effect": "Deny", "Action": "iam:*", "Resource": "*", "Condition": {"NotIpAddress": {"aws:SourceIp": "192.0.2.0/24"}}`)
		l.rejection = "aws:SourceIp"
	})
	try("a gateway with other users", func(t *testing.T, l *topology, _ string) {
		l.options["endpoint"] += "," + servertest.StartS3(t, 1).Config()["endpoint"]
		l.rejection = "rejects the current key"
	})
	for _, point := range callPoints {
		try("IAM stops "+point, func(t *testing.T, l *topology, _ string) {
			l.at = point
			l.trouble = func() { s.Stop(t); serving = nil } // the gateways reject all requests while IAM is down
			l.repair = func() { s.Start(t); serving = s.Gateways }
		})
		try("a gateway stops "+point, func(t *testing.T, l *topology, _ string) {
			l.at = point
			l.trouble = func() { s.Gateways[1].Stop(t); serving = s.Gateways[:1] }
			l.repair = func() { s.Gateways[1].Start(t); serving = s.Gateways }
		})
	}
}
