// Package postgres changes the password of a PostgreSQL role. It makes the change at the primary,
// which it finds among the servers in the "host" option (hosts.go).
//
//	mode=alternating   two roles with the same privileges alternate; Retire revokes the old role's password
//	mode=single        one role; setting the new password invalidates the old one
//
// Hizo logs in as an administrator to change the password. If no administrator is configured, it
// logs in as the role itself.
//
// Each role carries a note that identifies the rotation attempt that set its password (note.go). A
// change reads the note and updates both the password and the note in one transaction, under a
// lock. This makes changes atomic and idempotent. A delayed call from a former Raft leader finds a
// newer attempt's note, and fails.
//
// NewUsers creates and drops accounts for leases.
package postgres

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"maps"
	"slices"

	"github.com/hizo/hizo/cluster/target"
)

// rotator implements target.Target.
type rotator struct{}

// New returns the target of kind "postgresql".
func New() target.Target { return rotator{} }

// call is the state of one rotation step.
type call struct {
	target.PasswordCall
	hosts []server // servers in the "host" option, one of which is the primary
	// standbys and connection poolers in the "verify_at" option; all must be reachable
	verifyAt   []server
	companions []target.Address // sidecars that update PgBouncer's auth_file (pgbouncer.go)
	disconnect bool             // terminate the old role's sessions when it is retired
}

func readOptions(config map[string]string) (*call, error) {
	o := target.ReadOptions(config)
	like := o.Address(defaultPort)
	c := &call{
		PasswordCall: o.PasswordCall(), hosts: readServers(o, "host", like), verifyAt: readServers(o,
			"verify_at", like),
		disconnect: o.Choice("disconnect", "no", "yes") == "yes",
	}
	like.Port = companionPort
	if c.companions = o.Addresses("auth_file_at", like); c.companions != nil && c.verifyAt == nil {
		o.Fail("option auth_file_at needs PgBouncer's own address in option verify_at")
	}
	c.ReadMode(o, "single", "roles")
	if c.disconnect && c.Accounts == nil {
		o.Fail("option disconnect is for mode=alternating")
	}
	return c, o.Err()
}

func (rotator) Check(config map[string]string) error {
	_, err := readOptions(config)
	return err
}

// Destinations implements target.Destinations.
func (rotator) Destinations(config map[string]string) []string {
	c, _ := readOptions(config) // Check reports invalid options
	return target.HostPorts(addressesOf(c.hosts), addressesOf(c.verifyAt), c.companions)
}

// Complete fills in default options. If an administrator is configured, the default mode alternates
// between two roles. The user must name both roles. If Hizo guessed a name, it could overwrite the
// password of an unrelated role.
func (rotator) Complete(config map[string]string, _ target.Value) (map[string]string, error) {
	if config["mode"] != "" || config[target.OptionAdmin] == "" {
		return config, nil
	}
	if config["roles"] == "" {
		return nil, errors.New("with an administrator, two roles take turns by default, so that no login fails: create the second one " +
			"(CREATE ROLE train_b LOGIN IN ROLE train; ALTER ROLE train_b SET role = train) and add --option roles=train,train_b; " +
			"or add --option mode=single, with which logins fail for a moment in each rotation")
	}
	config = maps.Clone(config)
	config["mode"] = "alternating"
	return config, nil
}

func (rotator) HoldsOneValue(config map[string]string) bool { return config["mode"] != "alternating" }

func beginCall(a target.Attempt, name string) (*call, error) {
	c, err := readOptions(a.Config)
	err = c.Begin("postgresql", name, a, err)
	if c.New.IsSet() && c.New.Username == c.Old.Username {
		c.Accounts = nil // the attempt began in single-role mode, even if the options have changed since
	}
	return c, err
}

func (rotator) Stage(ctx context.Context, a target.Attempt) (target.Value, error) {
	c, err := beginCall(a, "stage")
	if err != nil {
		return nil, err
	}
	v, err := c.beginPreflight(ctx)
	if err != nil {
		return nil, err
	}
	defer v.found.close()
	for _, check := range v.checks() {
		if err := check.run(ctx); err != nil {
			return nil, err
		}
	}
	return c.NextValue()
}

func (rotator) Apply(ctx context.Context, a target.Attempt) error {
	c, err := beginCall(a, "apply")
	if err != nil {
		return err
	}
	s, err := c.openExclusive(ctx)
	if err != nil {
		return err
	}
	defer s.close()
	if err := s.rejectPooler(); err != nil {
		return err
	}
	note, err := c.set(ctx, s)
	switch {
	case err != nil:
		return err
	case note.compareAttempt(a.ID) > 0:
		return c.Permanent("a later attempt has set the password of %s", c.New.Username)
	case note.mark != markApplied:
		return c.Permanent("this attempt has been abandoned")
	}
	err = c.publish(ctx, c.New.Username, setting{mark: markApplied, password: c.New.Password}, note)
	if c.Accounts == nil {
		// The update of PgBouncer failed, so it may still have the old password. In single-role
		// mode, that password no longer works. Mark the error as permanent, so that the rollback
		// starts immediately.
		return target.Annotate(err, target.ErrPermanent, "")
	}
	return err
}

// set applies the new password. It changes nothing if this rotation or a later one has already
// changed the role.
func (c *call) set(ctx context.Context, s *session) (roleNote, error) {
	return c.change(ctx, s, c.New.Username, func(r roleState) (setting, error) {
		if r.compareAttempt(c.Attempt.ID) >= 0 {
			return setting{}, nil
		}
		return setting{markApplied, c.New.Password, r.salt}, nil
	})
}

func (rotator) Verify(ctx context.Context, a target.Attempt) error {
	c, err := beginCall(a, "verify")
	if err != nil {
		return err
	}
	return c.verifyEverywhere(ctx, c.New)
}

// Retire revokes the old password by giving the old role a random one. In single-role mode it does
// nothing, because Apply has already replaced the old password.
func (rotator) Retire(ctx context.Context, a target.Attempt) error {
	c, err := beginCall(a, "retire")
	if err != nil {
		return err
	}
	if c.Old.Username == "" || c.Old.Username == c.New.Username {
		return nil
	}
	s, err := c.openExclusive(ctx)
	if err != nil {
		return err
	}
	defer s.close()
	old, err := c.openRetiringAdmin(ctx, s)
	if err != nil {
		return err
	} else if old != nil {
		defer old.close()
	}
	if err := old.handOverLeases(ctx, c.New.Username); err != nil {
		return err
	}
	end := setting{mark: markRetired, password: target.NewPassword(target.PasswordLength)}
	note, err := c.change(ctx, s, c.Old.Username, func(r roleState) (setting, error) {
		if r.compareAttempt(a.ID) >= 0 {
			// Change nothing: either this rotation has already retired the role, or a later
			// rotation is using the role again.
			return setting{}, nil
		}
		return end, nil
	})
	if err != nil || note.compareAttempt(a.ID) > 0 {
		return err
	}
	// A lease operation that logged in as the old role just before its password was revoked may
	// still create a database user. Wait for such operations, and then hand their users over to the
	// new role too.
	if err := old.endLeaseCalls(ctx); err != nil {
		return err
	}
	if err := old.handOverLeases(ctx, c.New.Username); err != nil {
		return err
	}
	if err := c.publish(ctx, c.Old.Username, end, note); err != nil {
		return err
	}
	if err := c.awaitRejection(ctx, c.Old); err != nil || !c.disconnect {
		return err
	}
	if err := s.disconnect(ctx, c.Old.Username); err != nil {
		return err
	}
	return target.RetrySkipped(ctx, c.disconnectAtStandbys)
}

// disconnectAtStandbys terminates the old role's sessions on each standby that is not down.
func (c *call) disconnectAtStandbys(ctx context.Context) error {
	found := c.find(ctx, c.servers(), true, c.SessionName())
	defer found.close()
	for _, s := range found.standbys {
		if err := s.disconnect(ctx, c.Old.Username); err != nil {
			return err
		}
	}
	for i, err := range found.errs {
		// A server of "verify_at" can be a pooler, which does not have to accept the administrator.
		if errors.Is(err, target.ErrSkipped) || errors.Is(err, target.ErrBusy) ||
			!found.failed[i].required && !isDown(err) {
			return err
		}
	}
	return nil
}

// Fence terminates the rotation's sessions and rolls back its change. In single-role mode, it
// restores the old password. In alternating mode, it gives the new role a random password. In both
// modes it records in the role's roleNote that the rotation was aborted, so that a delayed Apply
// fails.
func (rotator) Fence(ctx context.Context, a target.Attempt) error {
	c, err := beginCall(a, "fence")
	if err != nil {
		return err
	}
	// Roll back at every primary. After a failover, the former primary may be running again
	// alongside the new one.
	found := c.find(ctx, c.hosts, true, "hizo fence "+hex.EncodeToString(a.ID[:]))
	defer found.close()
	if len(found.primaries) == 0 {
		return found.failure()
	}
	for _, s := range found.primaries {
		err = cmp.Or(err, c.undo(ctx, s))
	}
	return err
}

func (c *call) undo(ctx context.Context, s *session) error {
	if err := s.terminateAbandoned(ctx, c.SessionName()); err != nil || !c.New.IsSet() {
		return err
	}
	undo := setting{mark: markUndone, password: c.Old.Password}
	if c.Accounts != nil {
		undo.password = target.NewPassword(target.PasswordLength)
	}
	note, err := c.change(ctx, s, c.New.Username, func(r roleState) (setting, error) {
		switch age := r.compareAttempt(c.Attempt.ID); {
		case age > 0, age == 0 && r.mark == markUndone:
			return setting{}, nil
		case c.Accounts != nil:
			return undo, nil
		case !c.Old.IsSet():
			return setting{}, nil
		case age == 0:
			return setting{markUndone, c.Old.Password, r.restoreSalt}, nil
		case r.salt.bytes != nil && target.IsRejected(c.verifyLogin(ctx, s.server, c.Old)):
			return setting{mark: markUndone}, nil // the password was changed manually, so keep it
		}
		return setting{markUndone, c.Old.Password, r.salt}, nil
	})
	switch {
	case errors.Is(err, target.ErrUnchanged), errors.Is(err, errNoRole):
		return nil // the role is missing or Hizo lacks the privilege to change it, so Apply cannot succeed
	case err != nil, note.compareAttempt(c.Attempt.ID) != 0, note.mark != markUndone, c.companions == nil:
		return err
	case c.Accounts == nil && (!c.Old.IsSet() || target.IsRejected(c.verifyLogin(ctx, s.server, c.Old))):
		return nil // the old password is no longer valid, so do not send it to PgBouncer
	}
	undo.restoreSalt = note.restoreSalt
	return c.publish(ctx, c.New.Username, undo, note)
}

// logins returns the credentials with which Hizo can log in to change the password, in the order in
// which to try them.
func (c *call) logins() ([]target.Login, error) {
	switch admin := target.AdminLogin(c.Attempt.Admin); {
	case admin.IsSet() && admin.Username == c.New.Username:
		// the administrator's own password is being rotated, so it may already be the new one
		return []target.Login{admin, c.New}, nil
	case admin.IsSet():
		return []target.Login{admin}, nil
	case len(c.Attempt.Admin) > 0:
		return nil, c.Permanent("the secret named by option admin needs the fields username and password")
	case c.Accounts != nil:
		return nil, c.Permanent("mode=alternating needs an administrator: set option admin")
	}
	logins := slices.DeleteFunc([]target.Login{c.Old, c.New}, func(l target.Login) bool { return !l.IsSet() })
	if len(logins) == 0 {
		return nil, c.Permanent("no login is allowed to change the password: write the current password into the secret, or set option admin")
	}
	return logins, nil
}

// find calls discover, logging in as the administrator. If there is no administrator, it logs in as
// the role itself, with whichever password is currently valid.
func (c *call) find(ctx context.Context, servers []server, all bool, name string) discovery {
	return discover(ctx, c.Step, servers, all, func(ctx context.Context, at server) (s *session, err error) {
		logins, err := c.logins()
		for _, l := range logins {
			if s, err = openPrepared(ctx, c.Step, at, l, name); !target.IsRejected(err) {
				break
			}
		}
		return s, err
	})
}

func (c *call) primary(ctx context.Context, name string) (*session, error) {
	return c.find(ctx, c.hosts, false, name).firstPrimary()
}

// openExclusive logs in to the primary, and terminates all other sessions of this rotation. A
// former Raft leader left those sessions behind, and they may still hold the lock on the role.
func (c *call) openExclusive(ctx context.Context) (*session, error) {
	s, err := c.primary(ctx, c.SessionName())
	if err != nil {
		return nil, err
	}
	if err := s.terminateAbandoned(ctx, c.SessionName()); err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}
