package target

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"time"

	"github.com/go-ldap/ldap/v3"
)

// ldapSession is a connection that has logged in, with the account's entry as it was last read.
type ldapSession struct {
	*ldapCall
	at    address
	conn  *ldap.Conn
	close func()

	values []string // of userPassword
	csn    string   // entryCSN, which changes with each write; empty if the server shows none
}

var (
	errLDAPDown    = errors.New("the server can't be reached")
	errLDAPReplica = errors.New("the server takes no changes")
	errLDAPChanged = errors.New("the entry has changed")
)

// ldapConn bounds how much a server can make the node read.
type ldapConn struct {
	net.Conn
	limited io.Reader
}

func (c ldapConn) Read(p []byte) (int, error) { return c.limited.Read(p) }

// connect logs in by a simple bind (RFC 4513, section 5.1.3).
func (c *ldapCall) connect(ctx context.Context, at address, as login) (*ldapSession, error) {
	if !as.given() { // a bind without a password succeeds and proves nothing
		return nil, c.permanent("a login is missing: the secret and the administrator's secret need a DN as username, and a password")
	}
	raw, err := (&net.Dialer{Timeout: 3 * time.Second}).DialContext(ctx, "tcp", at.String())
	switch {
	case err != nil && ctx.Err() != nil:
		return nil, c.network(ctx, at, err)
	case err != nil:
		return nil, c.passing(errLDAPDown, "%v", err)
	}
	var conn net.Conn = ldapConn{raw, io.LimitReader(raw, 256<<10)}
	if at.tls != nil && !c.startTLS {
		secure := tls.Client(conn, at.tls)
		if err := secure.HandshakeContext(ctx); err != nil {
			_ = raw.Close() // it has failed already
			return nil, c.network(ctx, at, err)
		}
		conn = secure
	}
	s := &ldapSession{ldapCall: c, at: at, conn: ldap.NewConn(conn, false)}
	s.conn.Start()
	stop := context.AfterFunc(ctx, func() { _ = raw.Close() }) // the library takes no context
	s.close = func() {
		_ = s.conn.Close() // no answer is outstanding
		stop()
	}
	if c.startTLS && s.conn.StartTLS(at.tls) != nil {
		err = c.passing(ctx.Err(), "StartTLS fails at %s: check the options port, ca and server_name", at)
	} else {
		err = s.explain(ctx, as.username, s.conn.Bind(as.username, string(as.password.Reveal())))
	}
	if err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

// explain describes the result of an operation about dn (RFC 4511, appendix A).
func (s *ldapSession) explain(ctx context.Context, dn string, err error) error {
	if err == nil {
		return nil
	}
	e, ok := errors.AsType[*ldap.Error](err)
	if !ok || e.ResultCode >= ldap.ErrorNetwork {
		return s.network(ctx, s.at, err)
	}
	switch code := e.ResultCode; code {
	case ldap.LDAPResultInvalidCredentials:
		return s.passing(ErrRefused, "%s refuses the login of %s (LDAP result 49): the password is wrong, or the account is locked, or access rules shut this node out", s.at, dn)
	case ldap.LDAPResultReferral, ldap.LDAPResultUnwillingToPerform:
		return s.passing(errLDAPReplica, "%s is a replica or read-only (LDAP result %d): option host has to list the primary", s.at, code)
	case ldap.LDAPResultAssertionFailed:
		return s.passing(errLDAPChanged, "somebody else has just changed %s", dn)
	case ldap.LDAPResultInsufficientAccessRights:
		return s.permanent("%s does not allow the change of %s (LDAP result 50): its administrator has to grant write access to userPassword (olcAccess), "+
			"or manage access if a password policy forbids it", s.at, dn)
	case ldap.LDAPResultConstraintViolation:
		return s.permanent("the password policy of %s forbids the change (LDAP result 19): the directory's administrator has to check pwdCheckQuality and pwdMinAge", dn)
	case ldap.LDAPResultNoSuchObject, ldap.LDAPResultInvalidDNSyntax:
		return s.permanent("%s shows no entry %s: the user's name has to be a whole DN", s.at, dn)
	case ldap.LDAPResultConfidentialityRequired, ldap.LDAPResultStrongAuthRequired:
		return s.permanent("%s asks for a safer connection (LDAP result %d): check option tls", s.at, code)
	default:
		return s.passing(nil, "%s answers with LDAP result %d", s.at, code)
	}
}

// open logs in as the caller, and reads the account's entry.
func (c *ldapCall) open(ctx context.Context, at address) (*ldapSession, error) {
	s, err := c.connect(ctx, at, c.caller)
	if c.self && refused(err) && c.new.given() && !c.new.password.Equal(c.caller.password) {
		s, err = c.connect(ctx, at, c.new)
	}
	if c.self {
		err = final(err)
	}
	if err != nil {
		return nil, err
	}
	if err := s.read(ctx); err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

func (s *ldapSession) read(ctx context.Context) error {
	found, err := s.conn.Search(&ldap.SearchRequest{
		BaseDN: s.dn, Scope: ldap.ScopeBaseObject, Filter: "(objectClass=*)", Attributes: []string{"userPassword", "entryCSN"},
	})
	switch {
	case err != nil:
		return s.explain(ctx, s.dn, err)
	case len(found.Entries) != 1:
		return s.permanent("%s does not show %s: its administrator has to grant read access (olcAccess)", s.at, s.dn)
	}
	s.values, s.csn = found.Entries[0].GetEqualFoldAttributeValues("userPassword"), found.Entries[0].GetEqualFoldAttributeValue("entryCSN")
	return nil
}

// change adds and removes values of userPassword, if the entry is as it was read. Without any values, only entryCSN changes.
func (s *ldapSession) change(ctx context.Context, add, remove []string) error {
	r := ldap.NewModifyRequest(s.dn, nil)
	if len(add) > 0 {
		r.Add("userPassword", add)
	}
	if len(remove) > 0 { // an empty list would remove all
		r.Delete("userPassword", remove)
	}
	return s.modifyIf(ctx, "(entryCSN="+ldap.EscapeFilter(s.csn)+")", r)
}

// modifyIf sends a change with the assertion control of RFC 4528.
func (s *ldapSession) modifyIf(ctx context.Context, filter string, r *ldap.ModifyRequest) error {
	compiled, err := ldap.CompileFilter(filter)
	if err != nil {
		return s.permanent("%s shows an entryCSN that makes no filter", s.at)
	}
	r.Controls = []ldap.Control{ldap.NewControlString("1.3.6.1.1.12", true, string(compiled.Bytes()))}
	return s.explain(ctx, s.dn, s.conn.Modify(r))
}

// primary opens a session at the first host that takes changes. It sends each a change whose condition is never true: a replica refuses the
// change before it looks at the condition.
func (c *ldapCall) primary(ctx context.Context) (*ldapSession, error) {
	var why error
	replicas := 0
	for _, at := range c.hosts {
		s, err := c.open(ctx, at)
		if err == nil {
			err = s.modifyIf(ctx, "(!(objectClass=*))", ldap.NewModifyRequest(c.dn, nil))
			if err == nil || errors.Is(err, errLDAPChanged) {
				return s, nil
			}
			s.close()
		}
		if errors.Is(err, errLDAPReplica) {
			replicas++
		} else if why == nil || errors.Is(why, errLDAPDown) {
			why = err
		}
	}
	if replicas == len(c.hosts) {
		return nil, c.permanent("each server in option host is a replica or read-only: add the primary")
	}
	return nil, why
}

// everywhere calls f with a session at each server. It leaves out hosts that are down, as long as one runs: they copy the entry when they return.
func (c *ldapCall) everywhere(ctx context.Context, f func(*ldapSession) error) error {
	down := 0
	for i, at := range c.servers {
		s, err := c.open(ctx, at)
		if err == nil {
			err = f(s)
			s.close()
		} else if i < len(c.hosts) && errors.Is(err, errLDAPDown) && down+1 < len(c.hosts) {
			down, err = down+1, nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// holds reports whether the entry shows a value for the password.
func (s *ldapSession) holds(l login) bool {
	same, _ := ldapMatch(s.values, l.password)
	return len(same) > 0
}

// prove logs in at the session's server, as a job does. It sends no password that the entry shows to be wrong, because failed logins can lock
// the account (pwdLockout).
func (s *ldapSession) prove(ctx context.Context, l login) error {
	same, unknown := ldapMatch(s.values, l.password)
	if len(s.values) > 0 && len(same)+len(unknown) == 0 {
		return s.passing(ErrRefused, "the value of the secret is not a password of %s at %s: store the right one with `hizo secret put`, or use `hizo rotation run --reset`", s.dn, s.at)
	}
	job, err := s.connect(ctx, s.at, l)
	if err == nil {
		job.close()
	} else if refused(err) && len(same) > 0 {
		return s.permanent("%s has the password of %s, yet refuses the login: its administrator has to check the access rules for this node (olcAccess), "+
			"the password policy (pwdAccountLockedTime, pwdMaxAge) and the module for the hash", s.at, s.dn)
	}
	return err
}

// oldValues returns the values of userPassword that stand for the old password, or none if that password is not valid.
func (s *ldapSession) oldValues(ctx context.Context) ([]string, error) {
	if !s.old.given() {
		return nil, nil
	}
	same, unknown := ldapMatch(s.values, s.old.password)
	if len(same) > 0 {
		return same, nil
	}
	switch err := s.prove(ctx, s.old); {
	case refused(err):
		unknown = nil
	case err != nil:
		return nil, err
	case len(unknown) == 0:
		return nil, s.permanent("%s does not show userPassword of %s: its administrator has to grant write access, which includes reading (olcAccess)", s.at, s.dn)
	case len(unknown) > 1:
		return nil, s.permanent("%s has %d passwords whose hashes Hizo can't compare, so it could not tell which one to retire: keep one of them", s.dn, len(unknown))
	}
	return unknown, s.read(ctx) // a password policy records logins in the entry
}
