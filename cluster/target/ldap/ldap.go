// Package ldap rotates the password of an OpenLDAP entry. The userPassword attribute holds the
// hashes of both passwords until the old one is retired. Other passwords of the entry are kept.
//
// Each change is conditional on the entry being unchanged since it was read, so the server rejects
// a change that arrives late.
package ldap

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/go-ldap/ldap/v3"

	"github.com/hizo/hizo/cluster/target"
)

// rotator implements target.Target.
type rotator struct{}

// New returns the target of kind "ldap".
func New() target.Target { return rotator{} }

// call is the state of one rotation step.
type call struct {
	target.PasswordCall
	hosts    []target.Address // servers in the "host" option, one of which is writable
	servers  []target.Address // servers in the "host" option, followed by those in "verify_at"
	hung     []error          // for each of servers, the error if it did not respond earlier in this call
	startTLS bool
	scheme   string

	dn     string       // DN of the account
	caller target.Login // credentials used to read and change the entry
	self   bool         // the account rotates its own credentials, without an administrator
}

func readOptions(config map[string]string) (*call, error) {
	o := target.ReadOptions(config)
	c := &call{
		PasswordCall: o.PasswordCall(), startTLS: o.Choice("starttls", "no", "yes") == "yes", scheme: o.Choice("hash",
			"SSHA", "SSHA512"),
	}
	port := 636
	if c.startTLS || config["tls"] == "disable" {
		port = 389
	}
	like := o.Address(port)
	if c.startTLS && like.TLS == nil {
		o.Fail("option starttls is of no use with tls=disable")
	}
	c.hosts = o.Addresses("host", like)
	c.servers = slices.Concat(c.hosts, o.Addresses("verify_at", like))
	c.hung = make([]error, len(c.servers))
	return c, o.Err()
}

func (rotator) Check(config map[string]string) error {
	_, err := readOptions(config)
	return err
}

// Destinations implements target.Destinations.
func (rotator) Destinations(config map[string]string) []string {
	c, _ := readOptions(config) // Check reports invalid options
	return target.HostPorts(c.servers)
}

func beginCall(a target.Attempt, name string) (*call, error) {
	c, err := readOptions(a.Config)
	if err := c.Begin("ldap", name, a, err); err != nil {
		return nil, err
	}
	if c.dn = cmp.Or(c.New.Username, c.Old.Username, c.InitialUsername); c.dn == "" {
		return nil, c.Permanent("the secret does not say whose password this is: put the DN into the field %s, or set option username", c.Fields.UsernameField)
	}
	c.caller, c.self = target.AdminLogin(a.Admin), a.Admin == nil || a.IsOwnAdmin()
	switch {
	case c.self && c.Old.IsSet() && name != "retire":
		c.caller = c.Old
	case c.self:
		c.caller = c.New
	case sameDN(c.dn, c.caller.Username):
		return nil, c.Permanent("%s is the administrator's own account: rotate the administrator's secret itself, without option admin", c.dn)
	}
	return c, nil
}

func sameDN(a, b string) bool {
	x, errA := ldap.ParseDN(a)
	y, errB := ldap.ParseDN(b)
	return errA == nil && errB == nil && x.EqualFold(y)
}

// atPrimary opens a session on the writable server and calls f. It passes f the entry's
// userPassword values that match the old password.
func (c *call) atPrimary(ctx context.Context, f func(s *session, old []string) error) error {
	s, err := c.primary(ctx)
	if err != nil {
		return err
	}
	defer s.close()
	if s.csn == "" {
		return s.Permanent("%s does not show entryCSN of %s: Hizo needs OpenLDAP, and read access to that attribute (olcAccess)", s.at, s.dn)
	}
	old, err := s.oldValues(ctx)
	if err != nil {
		return err
	}
	return f(s, old)
}

// verifyOld checks that the server accepts the secret's current value. It skips the check if there
// is no current value, or if the user ran `hizo rotation run --reset`.
func (s *session) verifyOld(ctx context.Context) error {
	if !s.MustVerifyOld() {
		return nil
	}
	return target.PermanentIfRejected(s.verifyLogin(ctx, s.Old))
}

func (rotator) Stage(ctx context.Context, a target.Attempt) (target.Value, error) {
	c, err := beginCall(a, "stage")
	if err != nil {
		return nil, err
	}
	if err := c.atPrimary(ctx, func(s *session, _ []string) error { return s.verifyOld(ctx) }); err != nil {
		return nil, err
	}
	return c.NextValue()
}

func (rotator) Apply(ctx context.Context, a target.Attempt) error {
	c, err := beginCall(a, "apply")
	if err != nil {
		return err
	}
	return c.atPrimary(ctx, func(s *session, old []string) error {
		switch {
		case !c.New.IsSet():
			return c.Permanent("the new value has no field %s", c.Fields.PasswordField)
		case s.hasPassword(c.New):
			return nil
		// The old password must still be valid. Otherwise a delayed Apply could restore a password
		// that a later rotation revoked.
		case c.MustVerifyOld() && len(old) == 0:
			return c.Permanent("the current value of the secret is no longer a password of %s", c.dn)
		}
		return s.change(ctx, []string{hashPassword(c.scheme, c.New.Password)}, nil)
	})
}

func (rotator) Verify(ctx context.Context, a target.Attempt) error {
	c, err := beginCall(a, "verify")
	if err != nil {
		return err
	}
	primary, err := c.primary(ctx)
	if err != nil {
		return err
	}
	primary.close()
	return c.forEachServer(ctx, func(s *session) error {
		if primary.hasPassword(c.New) && len(s.values) > 0 && !s.hasPassword(c.New) {
			return c.Transient(nil, "the password has not reached %s yet: check its replication", s.at)
		}
		return target.PermanentIfRejected(s.verifyLogin(ctx, c.New))
	})
}

func (rotator) Retire(ctx context.Context, a target.Attempt) error {
	c, err := beginCall(a, "retire")
	if err != nil || !c.Old.IsSet() {
		return err
	}
	err = c.atPrimary(ctx, func(s *session, old []string) error {
		switch {
		case !s.hasPassword(c.New):
			return c.Permanent("the new value is not a password of %s, so the old one stays", c.dn)
		case len(old) == 0:
			return nil
		}
		return s.change(ctx, nil, old)
	})
	if err != nil {
		return err
	}
	return c.forEachServer(ctx, func(s *session) error {
		if err := s.verifyLogin(ctx, c.Old); err == nil {
			return c.Transient(nil, "%s still accepts the old password: check its replication", s.at)
		} else if !target.IsRejected(err) {
			return err
		}
		return s.verifyLogin(ctx, c.New)
	})
}

// Fence rolls back the rotation by removing the new password. If the old password is invalid, Fence
// keeps the new one to avoid locking the account out.
//
// Fence writes to the entry even if there is nothing to remove. The write changes the entry's
// version (entryCSN), so the server rejects any Apply that is still in flight.
func (rotator) Fence(ctx context.Context, a target.Attempt) error {
	c, err := beginCall(a, "fence")
	if err != nil || !c.New.IsSet() {
		return err
	}
	err = c.atPrimary(ctx, func(s *session, old []string) error {
		remove, _ := matchPassword(s.values, c.New.Password)
		if c.Old.IsSet() && len(old) == 0 {
			remove = nil
		}
		if err := s.change(ctx, nil, remove); len(remove) > 0 || !errors.Is(err, target.ErrPermanent) {
			return err
		}
		return nil // nothing to remove, and the server denies writes, so a delayed Apply will fail too
	})
	if c.self && target.IsRejected(err) {
		// the account accepts neither the old nor the new password, so there is nothing to roll
		// back
		return nil
	}
	return err
}

func (rotator) DryRun(ctx context.Context, a target.Attempt) (r target.Report) {
	c, err := beginCall(a, "dry-run")
	if !r.Check(err, "the options are valid") {
		return r
	}
	err = c.atPrimary(ctx, func(s *session, old []string) error {
		if others := len(s.values) - len(old); others > 0 {
			r.Add(target.Warning, "%s has other passwords (%d), which no rotation revokes", c.dn, others)
		}
		return nil
	})
	if !r.Check(err, "one of the hosts takes changes, and shows the entry %s", c.dn) {
		return r
	}
	sessions, errs := c.openAll(ctx)
	defer closeAll(sessions)
	for i, at := range c.servers {
		err := errs[i]
		if err == nil {
			err = sessions[i].verifyOld(ctx)
		}
		if i < len(c.hosts) && errors.Is(err, errDown) {
			r.Add(target.Warning,
				"%s can't be reached, and a rotation does not wait for it unless option verify_at lists it", at)
			continue
		}
		r.Check(err, "%s is reachable, and does not reject the current value", at)
	}
	r.Add(target.Unchecked,
		"write access to userPassword, the password policy, and whether the servers know the hash %s", c.scheme)
	r.Add(target.Unchecked, "replicas that are in neither host nor verify_at, because a primary does not list them")
	return r
}
