package target

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/go-ldap/ldap/v3"
)

// ldapTarget changes the password of an entry in OpenLDAP. Its attribute userPassword holds the hashes of both passwords until the old one is
// retired. Values of other passwords stay.
//
// Each change holds only if the entry is still as it was read. So the server refuses a change that arrives late.
type ldapTarget struct{}

// NewLDAP makes the target of kind "ldap".
func NewLDAP() Target { return ldapTarget{} }

// ldapCall is one call.
type ldapCall struct {
	passwordCall
	hosts    []address // one of them takes changes
	servers  []address // hosts, then those of option verify_at
	startTLS bool
	scheme   string

	dn     string // of the account
	caller login  // reads and changes the entry
	self   bool   // there is no administrator
}

func readLDAP(config map[string]string) (*ldapCall, error) {
	o := read(config)
	c := &ldapCall{passwordCall: o.password(), startTLS: o.choice("starttls", "no", "yes") == "yes", scheme: o.choice("hash", "SSHA", "SSHA512")}
	port := 636
	if c.startTLS || config["tls"] == "disable" {
		port = 389
	}
	like := o.address(port)
	if c.startTLS && like.tls == nil {
		o.fail("option starttls is of no use with tls=disable")
	}
	c.hosts = o.addresses("host", like)
	c.servers = slices.Concat(c.hosts, o.addresses("verify_at", like))
	return c, o.done()
}

func (ldapTarget) Check(config map[string]string) error {
	_, err := readLDAP(config)
	return err
}

func beginLDAP(a Attempt, name string) (*ldapCall, error) {
	c, err := readLDAP(a.Config)
	if err := c.begin("ldap", name, a, err); err != nil {
		return nil, err
	}
	if c.dn = cmp.Or(c.new.username, c.old.username, c.username); c.dn == "" {
		return nil, c.permanent("the secret does not say whose password this is: put the DN into the field %s, or set option username", c.fields.username)
	}
	c.caller, c.self = adminOf(a.Admin), a.Admin == nil || a.Config[OptionAdmin] == a.Vault+"/"+a.Path
	switch {
	case c.self && c.old.given() && name != "retire":
		c.caller = c.old
	case c.self:
		c.caller = c.new
	case sameDN(c.dn, c.caller.username):
		return nil, c.permanent("%s is the administrator's own account: rotate the administrator's secret itself, without option admin", c.dn)
	}
	return c, nil
}

func sameDN(a, b string) bool {
	x, errA := ldap.ParseDN(a)
	y, errB := ldap.ParseDN(b)
	return errA == nil && errB == nil && x.EqualFold(y)
}

// atPrimary calls f with a session at the primary, and with the values that stand for the old password there.
func (c *ldapCall) atPrimary(ctx context.Context, f func(s *ldapSession, old []string) error) error {
	s, err := c.primary(ctx)
	if err != nil {
		return err
	}
	defer s.close()
	if s.csn == "" {
		return s.permanent("%s does not show entryCSN of %s: Hizo needs OpenLDAP, and read access to that attribute (olcAccess)", s.at, s.dn)
	}
	old, err := s.oldValues(ctx)
	if err != nil {
		return err
	}
	return f(s, old)
}

// proveOld proves the current value, if it has to log in.
func (s *ldapSession) proveOld(ctx context.Context) error {
	if !s.old.given() || s.a.Reset {
		return nil
	}
	return final(s.prove(ctx, s.old))
}

func (ldapTarget) Stage(ctx context.Context, a Attempt) (Value, error) {
	c, err := beginLDAP(a, "stage")
	if err != nil {
		return nil, err
	}
	if err := c.atPrimary(ctx, func(s *ldapSession, _ []string) error { return s.proveOld(ctx) }); err != nil {
		return nil, err
	}
	return c.stage()
}

func (ldapTarget) Apply(ctx context.Context, a Attempt) error {
	c, err := beginLDAP(a, "apply")
	if err != nil {
		return err
	}
	return c.atPrimary(ctx, func(s *ldapSession, old []string) error {
		switch {
		case !c.new.given():
			return c.permanent("the new value has no field %s", c.fields.password)
		case s.holds(c.new):
			return nil
		case c.old.given() && !a.Reset && len(old) == 0: // or this call is late, and would bring back a retired password
			return c.permanent("the current value of the secret is no longer a password of %s", c.dn)
		}
		return s.change(ctx, []string{ldapHash(c.scheme, c.new.password)}, nil)
	})
}

func (ldapTarget) Verify(ctx context.Context, a Attempt) error {
	c, err := beginLDAP(a, "verify")
	if err != nil {
		return err
	}
	primary, err := c.primary(ctx)
	if err != nil {
		return err
	}
	primary.close()
	return c.everywhere(ctx, func(s *ldapSession) error {
		if primary.holds(c.new) && len(s.values) > 0 && !s.holds(c.new) {
			return c.passing(nil, "the password has not reached %s yet: check its replication", s.at)
		}
		return final(s.prove(ctx, c.new))
	})
}

func (ldapTarget) Retire(ctx context.Context, a Attempt) error {
	c, err := beginLDAP(a, "retire")
	if err != nil || !c.old.given() {
		return err
	}
	err = c.atPrimary(ctx, func(s *ldapSession, old []string) error {
		switch {
		case !s.holds(c.new):
			return c.permanent("the new value is not a password of %s, so the old one stays", c.dn)
		case len(old) == 0:
			return nil
		}
		return s.change(ctx, nil, old)
	})
	if err != nil {
		return err
	}
	return c.everywhere(ctx, func(s *ldapSession) error {
		if err := s.prove(ctx, c.old); err == nil {
			return c.passing(nil, "%s still accepts the old password: check its replication", s.at)
		} else if !refused(err) {
			return err
		}
		return s.prove(ctx, c.new)
	})
}

// Fence removes the new password, unless the old one is not valid: then nobody could log in. It writes even if there is nothing to remove, so
// that the server refuses an Apply that is still on its way.
func (ldapTarget) Fence(ctx context.Context, a Attempt) error {
	c, err := beginLDAP(a, "fence")
	if err != nil || !c.new.given() {
		return err
	}
	err = c.atPrimary(ctx, func(s *ldapSession, old []string) error {
		remove, _ := ldapMatch(s.values, c.new.password)
		if c.old.given() && len(old) == 0 {
			remove = nil
		}
		if err := s.change(ctx, nil, remove); len(remove) > 0 || !errors.Is(err, ErrPermanent) {
			return err
		}
		return nil // the server allows no change, so it allows no late one either
	})
	if c.self && refused(err) {
		return nil // neither password is valid
	}
	return err
}

func (ldapTarget) Rehearse(ctx context.Context, a Attempt) (r Rehearsal) {
	c, err := beginLDAP(a, "rehearse")
	if !r.check(err, "the options are valid") {
		return r
	}
	err = c.atPrimary(ctx, func(s *ldapSession, old []string) error {
		if others := len(s.values) - len(old); others > 0 {
			r.add(Warning, "%s has other passwords (%d), which no rotation ends", c.dn, others)
		}
		return nil
	})
	if !r.check(err, "one of the hosts takes changes, and shows the entry %s", c.dn) {
		return r
	}
	for i, at := range c.servers {
		s, err := c.open(ctx, at)
		if err == nil {
			err = s.proveOld(ctx)
			s.close()
		}
		if i < len(c.hosts) && errors.Is(err, errLDAPDown) {
			r.add(Warning, "%s can't be reached, and a rotation does not wait for it unless option verify_at lists it", at)
			continue
		}
		r.check(err, "%s answers, and does not refuse the current value", at)
	}
	r.add(Unchecked, "write access to userPassword, the password policy, and whether the servers know the hash %s", c.scheme)
	r.add(Unchecked, "replicas that are in neither host nor verify_at, because a primary does not list them")
	return r
}
