package ldap

import (
	"context"
	"crypto/tls"
	"errors"

	ber "github.com/go-asn1-ber/asn1-ber"
	"github.com/go-ldap/ldap/v3"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/transport/outbound"
)

// Limit the nesting depth of BER responses, because the decoder copies a response once for each
// level of nesting. LDAP needs only a few levels.
func init() { ber.MaxNestingDepth = 32 }

// maxResponses limits the bytes that a server can send on one connection.
const maxResponses = 256 << 10

// session holds an authenticated connection and the last-read state of the account's LDAP entry.
type session struct {
	*call
	at    target.Address
	conn  *ldap.Conn
	close func()

	values []string // values of userPassword
	csn    string   // entryCSN, which changes with each write; empty if the server does not return it
}

var (
	errDown    = target.ErrDown
	errReplica = errors.New("the server takes no changes")
	errChanged = errors.New("the entry has changed")
)

// connect logs in by a simple bind (RFC 4513, section 5.1.3).
func (c *call) connect(ctx context.Context, at target.Address, as target.Login) (*session, error) {
	if !as.IsSet() { // a bind without a password is anonymous, and always succeeds
		return nil, c.Permanent(
			"a login is missing: the secret and the administrator's secret need a DN as username, and a password")
	}
	raw, err := at.Dial(ctx)
	switch {
	case err != nil && ctx.Err() != nil, target.IsBlocked(err):
		return nil, c.NetworkError(ctx, at, err)
	case err != nil:
		return nil, c.Transient(errDown, "%v", err)
	}
	conn := target.Meter(ctx, outbound.LimitConn(raw, maxResponses), 64)
	if at.TLS != nil && !c.startTLS {
		secure := tls.Client(conn, at.TLS)
		if err := secure.HandshakeContext(ctx); err != nil {
			_ = raw.Close()
			return nil, c.NetworkError(ctx, at, err)
		}
		conn = secure
	}
	s := &session{call: c, at: at, conn: ldap.NewConn(conn, false)}
	s.conn.Start()
	stop := context.AfterFunc(ctx, func() { _ = raw.Close() }) // the LDAP library does not support contexts
	s.close = func() {
		_ = s.conn.Close() // no request is pending, so a close error is harmless
		stop()
	}
	if c.startTLS && s.conn.StartTLS(at.TLS) != nil {
		err = c.Transient(ctx.Err(), "StartTLS fails at %s: check the options port, ca and server_name", at)
	} else {
		err = s.describeError(ctx, as.Username, s.conn.Bind(as.Username, string(as.Password.Reveal())))
	}
	if err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

// describeError converts the LDAP result (RFC 4511, appendix A) of an operation on the given DN to
// a target error.
func (s *session) describeError(ctx context.Context, dn string, err error) error {
	if err == nil {
		return nil
	}
	e, ok := errors.AsType[*ldap.Error](err)
	if !ok || e.ResultCode >= ldap.ErrorNetwork {
		return s.NetworkError(ctx, s.at, err)
	}
	switch code := e.ResultCode; code {
	case ldap.LDAPResultInvalidCredentials:
		return s.Transient(target.ErrRejected,
			"%s rejects the login of %s (LDAP result 49): the password is wrong, or the account is locked, or access rules shut this node out", s.at, dn)
	case ldap.LDAPResultReferral, ldap.LDAPResultUnwillingToPerform:
		return s.Transient(errReplica,
			"%s is a replica or read-only (LDAP result %d): option host has to list the primary", s.at, code)
	case ldap.LDAPResultAssertionFailed:
		return s.Transient(errChanged, "%s was changed concurrently", dn)
	case ldap.LDAPResultInsufficientAccessRights:
		return s.Permanent("%s does not allow the change of %s (LDAP result 50): its administrator has to grant write access to userPassword (olcAccess), "+
			"or manage access if a password policy forbids it", s.at, dn)
	case ldap.LDAPResultConstraintViolation:
		return s.Permanent("the password policy of %s forbids the change (LDAP result 19): the directory's administrator has to check pwdCheckQuality and pwdMinAge", dn)
	case ldap.LDAPResultNoSuchObject, ldap.LDAPResultInvalidDNSyntax:
		return s.Permanent("%s shows no entry %s: the user's name has to be a whole DN", s.at, dn)
	case ldap.LDAPResultConfidentialityRequired, ldap.LDAPResultStrongAuthRequired:
		return s.Permanent("%s asks for a safer connection (LDAP result %d): check option tls", s.at, code)
	default:
		return s.Transient(nil, "%s responded with LDAP result %d", s.at, code)
	}
}

// open connects with the credentials in c.caller, and reads the LDAP entry of the account being
// rotated.
func (c *call) open(ctx context.Context, at target.Address) (*session, error) {
	s, err := c.connect(ctx, at, c.caller)
	if c.self && target.IsRejected(err) && c.New.IsSet() && !c.New.Password.Equal(c.caller.Password) {
		s, err = c.connect(ctx, at, c.New)
	}
	if c.self {
		err = target.PermanentIfRejected(err)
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

// closeAll closes the sessions that are not nil.
func closeAll(sessions []*session) {
	for _, s := range sessions {
		if s != nil {
			s.close()
		}
	}
}

func (s *session) read(ctx context.Context) error {
	found, err := s.conn.Search(&ldap.SearchRequest{
		BaseDN: s.dn, Scope: ldap.ScopeBaseObject, Filter: "(objectClass=*)",
		Attributes: []string{"userPassword", "entryCSN"},
	})
	switch {
	case err != nil:
		return s.describeError(ctx, s.dn, err)
	case len(found.Entries) != 1:
		return s.Permanent("%s does not show %s: its administrator has to grant read access (olcAccess)", s.at, s.dn)
	}
	s.values, s.csn = found.Entries[0].GetEqualFoldAttributeValues("userPassword"),
		found.Entries[0].GetEqualFoldAttributeValue("entryCSN")
	return nil
}

// change adds and removes values of userPassword, provided that the entry is unchanged since it was
// read. If both lists are empty, the write only updates the entry's version (entryCSN).
func (s *session) change(ctx context.Context, add, remove []string) error {
	r := ldap.NewModifyRequest(s.dn, nil)
	if len(add) > 0 {
		r.Add("userPassword", add)
	}
	if len(remove) > 0 { // deleting an empty list would remove all values
		r.Delete("userPassword", remove)
	}
	return s.modifyIf(ctx, "(entryCSN="+ldap.EscapeFilter(s.csn)+")", r)
}

// modifyIf sends a modification that the server applies only if the entry matches the filter. It
// uses the assertion control of RFC 4528.
func (s *session) modifyIf(ctx context.Context, filter string, r *ldap.ModifyRequest) error {
	compiled, err := ldap.CompileFilter(filter)
	if err != nil {
		return s.Permanent("%s shows an entryCSN that is not valid in a filter", s.at)
	}
	r.Controls = []ldap.Control{ldap.NewControlString("1.3.6.1.1.12", true, string(compiled.Bytes()))}
	return s.describeError(ctx, s.dn, s.conn.Modify(r))
}

// primary opens a session on the first writable server in c.hosts. To find it, primary sends each
// server a conditional write whose condition is always false, so nothing is modified. A writable
// server responds that the condition failed. A replica rejects the write itself.
func (c *call) primary(ctx context.Context) (*session, error) {
	sessions := make([]*session, len(c.hosts))
	defer closeAll(sessions)
	first, errs := c.FindFirst(ctx, c.hosts, target.Patience, func(ctx context.Context, i int) (_ bool, err error) {
		if sessions[i], err = c.open(ctx, c.hosts[i]); err == nil {
			err = sessions[i].modifyIf(ctx, "(!(objectClass=*))", ldap.NewModifyRequest(c.dn, nil))
		}
		if errors.Is(err, errChanged) {
			err = nil
		}
		return err == nil, err
	})
	if first >= 0 {
		for i, err := range errs[:first] {
			// If only the write hung, the server still accepts logins and must be verified.
			if sessions[i] == nil && errors.Is(err, errDown) {
				c.hung[i] = err
			}
		}
		s := sessions[first]
		sessions[first] = nil
		return s, nil
	}
	var why error
	replicas := 0
	for _, err := range errs {
		if errors.Is(err, errReplica) {
			replicas++
		} else if why == nil || errors.Is(why, errDown) {
			why = err
		}
	}
	if replicas == len(c.hosts) {
		return nil, c.Permanent("each server in option host is a replica or read-only: add the primary")
	}
	return nil, why
}

// openAll opens a session on each of c.servers, and returns the sessions and errors in the same
// order. A server that hangs fails with errDown. The caller must call closeAll.
func (c *call) openAll(ctx context.Context) ([]*session, []error) {
	sessions := make([]*session, len(c.servers))
	open := func(ctx context.Context, i int, enough func()) (err error) {
		if c.hung[i] != nil {
			return c.hung[i]
		}
		if sessions[i], err = c.open(ctx, c.servers[i]); err == nil && i < len(c.hosts) {
			enough()
		}
		return err
	}
	return sessions, c.VisitAll(ctx, c.servers, len(c.hosts), target.Patience, open)
}

// forEachServer calls f with a session on each server. It skips servers in c.hosts that are down,
// because replication updates them when they come back. At least one server in c.hosts must be up.
func (c *call) forEachServer(ctx context.Context, f func(*session) error) error {
	sessions, errs := c.openAll(ctx)
	defer closeAll(sessions)
	down := 0
	for i, err := range errs {
		if err == nil {
			err = f(sessions[i])
		} else if i < len(c.hosts) && errors.Is(err, errDown) && down+1 < len(c.hosts) {
			down, err = down+1, nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// hasPassword reports whether one of the entry's userPassword values matches the password of l.
func (s *session) hasPassword(l target.Login) bool {
	same, _ := matchPassword(s.values, l.Password)
	return len(same) > 0
}

// verifyLogin logs in to the session's server with the given credentials. If the entry's stored
// hashes already show that the password is wrong, it returns an error without logging in, because
// failed logins can lock the account (pwdLockout).
func (s *session) verifyLogin(ctx context.Context, l target.Login) error {
	same, unknown := matchPassword(s.values, l.Password)
	if len(s.values) > 0 && len(same)+len(unknown) == 0 {
		return s.Transient(target.ErrRejected,
			"the value of the secret is not a password of %s at %s: store the right one with `hizo secret put`, or use `hizo rotation run --reset`", s.dn, s.at)
	}
	job, err := s.connect(ctx, s.at, l)
	if err == nil {
		job.close()
	} else if target.IsRejected(err) && len(same) > 0 {
		return s.Permanent("%s has the password of %s, yet rejects the login: its administrator has to check the access rules for this node (olcAccess), "+
			"the password policy (pwdAccountLockedTime, pwdMaxAge) and the module for the hash", s.at, s.dn)
	}
	return err
}

// oldValues returns the values of userPassword that match the old password, or nil if that password
// is not valid.
func (s *session) oldValues(ctx context.Context) ([]string, error) {
	if !s.Old.IsSet() {
		return nil, nil
	}
	same, unknown := matchPassword(s.values, s.Old.Password)
	if len(same) > 0 {
		return same, nil
	}
	switch err := s.verifyLogin(ctx, s.Old); {
	case target.IsRejected(err):
		unknown = nil
	case err != nil:
		return nil, err
	case len(unknown) == 0:
		return nil, s.Permanent("%s does not show userPassword of %s: its administrator has to grant write access, which includes reading (olcAccess)", s.at, s.dn)
	case len(unknown) > 1:
		return nil, s.Permanent("%s has %d passwords whose hashes Hizo can't compare, so it could not tell which one to retire: keep one of them", s.dn, len(unknown))
	}
	// read the entry again, because the server's password policy may update it on each login
	return unknown, s.read(ctx)
}
