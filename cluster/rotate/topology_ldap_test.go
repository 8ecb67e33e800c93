package rotate_test

import (
	"testing"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/ldap"
	"github.com/hizo/hizo/cluster/target/servertest"
)

// directory is an LDAP primary and a replica with one account. Two consecutive failed logins lock
// the account.
type directory struct {
	topology
	primary, replica, stopped *servertest.LDAP
}

func newDirectory(t *testing.T) *directory {
	d := &directory{primary: servertest.StartLDAP(t, false)}
	dn := d.primary.Account(t, "train", servertest.LDAPLockout, "first")
	d.replica = d.primary.Replica(t)
	d.replica.Await(t, dn)
	d.topology = topology{
		target: ldap.New(), options: d.primary.Config(), admin: loginOf(servertest.LDAPRotator,
			servertest.LDAPPassword), first: loginOf(dn, "first"),
		login: func(v target.Value) (results []error) {
			// Log in at the replica first. If the primary came first and the login failed, the
			// replica could receive that failure by replication. A second failed login at the
			// replica would then lock the account.
			for _, s := range []*servertest.LDAP{d.replica, d.primary} {
				if s != d.stopped {
					results = append(results, s.Login(string(v["username"].Reveal()), password(v)))
				}
			}
			return results
		},
	}
	d.options["host"] = d.replica.HostPort() + "," + d.primary.HostPort()
	return d
}

func (d *directory) stops(t *testing.T, s *servertest.LDAP, point string) {
	d.at = point
	d.trouble = func() { s.Stop(t); d.stopped = s }
	d.repair = func() { s.Start(t); d.stopped = nil }
}

func TestTopologyLDAP(t *testing.T) {
	t.Run("a replica", func(t *testing.T) { newDirectory(t).run(t) })
	try := func(name string, change func(*testing.T, *directory)) {
		t.Run(name, func(t *testing.T) {
			long(t)
			d := newDirectory(t)
			change(t, d)
			d.run(t)
		})
	}
	try("without an administrator", func(_ *testing.T, d *directory) { d.admin = nil })
	try("the host is a replica", func(_ *testing.T, d *directory) {
		d.options["host"], d.rejection = d.replica.HostPort(), "add the primary"
	})
	try("no permission to write", func(t *testing.T, d *directory) {
		dn := d.primary.Account(t, "fixed", "", "first")
		d.replica.Await(t, dn)
		d.first, d.rejection = loginOf(dn, "first"), "write access"
	})
	try("access rules shut the node out", func(t *testing.T, d *directory) {
		dn := d.primary.Account(t, "remote", "", "first")
		d.first, d.rejection = loginOf(dn, "first"), "access rules for this node"
		d.login = func(v target.Value) []error {
			return []error{d.primary.LoginFrom(servertest.LDAPRemote, dn, password(v))}
		}
	})
	for _, point := range []string{"before apply", "before retire"} {
		try("the replica lags "+point, func(t *testing.T, d *directory) {
			d.at, d.trouble, d.repair = point, func() { d.replica.Lag(t) }, func() { d.replica.Follow(t, d.primary) }
		})
	}
	try("a fail-over loses the change", func(t *testing.T, d *directory) {
		d.replica.Lag(t)
		d.at, d.trouble = "before verify", func() { d.primary.Stop(t); d.stopped = d.primary; d.replica.Follow(t, nil) }
	})
	for _, point := range callPoints {
		try("the primary stops "+point, func(t *testing.T, d *directory) { d.stops(t, d.primary, point) })
		try("the replica stops "+point, func(t *testing.T, d *directory) {
			d.options["host"], d.options["verify_at"] = d.primary.HostPort(), d.replica.HostPort()
			d.stops(t, d.replica, point)
		})
		try("a fail-over "+point, func(t *testing.T, d *directory) {
			d.options["host"] = d.primary.HostPort() + "," + d.replica.HostPort()
			d.at, d.trouble = point, func() { d.primary.Stop(t); d.stopped = d.primary; d.replica.Follow(t, nil) }
		})
	}
}
