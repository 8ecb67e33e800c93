package target

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"maps"
	"slices"
)

// postgres changes the password of a PostgreSQL role, at the primary among the servers of option host (postgreshosts.go).
//
//	mode=alternating   two roles with the same rights in turn; the old role's password ends when it is retired
//	mode=single        one role; its old password ends when the new one is set
//
// The administrator changes the password. Without an administrator, the role changes its own.
//
// A note on the role names the attempt that set the password (postgresnote.go). Each change is one transaction under a
// lock: it reads the note, decides, and sets password and note. So a crash leaves the whole change or nothing, and a repeated call
// finds that its change is done. A late call of a leader that had been stopped finds a younger attempt, and is refused.
type postgres struct{}

// NewPostgres makes the target of kind "postgresql".
func NewPostgres() Target { return postgres{} }

// pgCall is one call.
type pgCall struct {
	passwordCall
	hosts      []pgServer // one of them is the primary
	verifyAt   []pgServer // standbys and poolers, all of which have to answer
	companions []address  // of PgBouncer (pgbouncer.go)
	disconnect bool       // end the old role's sessions when it is retired
}

func readPostgres(config map[string]string) (*pgCall, error) {
	o := read(config)
	like := o.address(pgPort)
	c := &pgCall{
		passwordCall: o.password(), hosts: o.postgres("host", like), verifyAt: o.postgres("verify_at", like),
		disconnect: o.choice("disconnect", "no", "yes") == "yes",
	}
	like.port = companionPort
	if c.companions = o.addresses("auth_file_at", like); c.companions != nil && c.verifyAt == nil {
		o.fail("option auth_file_at needs PgBouncer's own address in option verify_at")
	}
	c.alternating(o, "single", "roles")
	if c.disconnect && c.turns == nil {
		o.fail("option disconnect is for mode=alternating")
	}
	return c, o.done()
}

func (postgres) Check(config map[string]string) error {
	_, err := readPostgres(config)
	return err
}

// Complete makes two roles the default where there is an administrator. It guesses no name for the second role: a role of that name
// could be somebody else's, and would lose its password.
func (postgres) Complete(config map[string]string, _ Value) (map[string]string, error) {
	if config["mode"] != "" || config[OptionAdmin] == "" {
		return config, nil
	}
	if config["roles"] == "" {
		return nil, errors.New("with an administrator, two roles take turns by default, so that no login fails: make the second one " +
			"(CREATE ROLE train_b LOGIN IN ROLE train; ALTER ROLE train_b SET role = train) and add --option roles=train,train_b; " +
			"or add --option mode=single, with which logins fail for a moment in each rotation")
	}
	config = maps.Clone(config)
	config["mode"] = "alternating"
	return config, nil
}

func (postgres) HoldsOne(config map[string]string) bool { return config["mode"] != "alternating" }

func beginPostgres(a Attempt, name string) (*pgCall, error) {
	c, err := readPostgres(a.Config)
	err = c.begin("postgresql", name, a, err)
	if c.new.given() && c.new.username == c.old.username {
		c.turns = nil // the attempt began with one role, whatever the options say now
	}
	return c, err
}

func (postgres) Stage(ctx context.Context, a Attempt) (Value, error) {
	c, err := beginPostgres(a, "stage")
	if err != nil {
		return nil, err
	}
	v, err := c.survey(ctx)
	if err != nil {
		return nil, err
	}
	defer v.found.close()
	for _, check := range v.checks() {
		if err := check.run(ctx); err != nil {
			return nil, err
		}
	}
	return c.stage()
}

func (postgres) Apply(ctx context.Context, a Attempt) error {
	c, err := beginPostgres(a, "apply")
	if err != nil {
		return err
	}
	s, err := c.alone(ctx)
	if err != nil {
		return err
	}
	defer s.close()
	if err := s.direct(); err != nil {
		return err
	}
	switch note, err := c.set(ctx, s); {
	case err != nil:
		return err
	case note.age(a.ID) > 0:
		return c.permanent("a later attempt has set the password of %s", c.new.username)
	case note.mark != markApplied:
		return c.permanent("this attempt has been given up")
	}
	err = c.publish(ctx, c.new.username, setting{mark: markApplied, password: c.new.password})
	if c.turns == nil {
		return pgMarked(err, ErrPermanent) // jobs are refused by now, and can't wait for a companion
	}
	return err
}

// set sets the new password, unless this attempt or a later one has changed the role.
func (c *pgCall) set(ctx context.Context, s *pgSession) (pgNote, error) {
	return c.change(ctx, s, c.new.username, func(r pgRole) (setting, error) {
		if r.age(c.a.ID) >= 0 {
			return setting{}, nil
		}
		return setting{markApplied, c.new.password, r.salt}, nil
	})
}

func (postgres) Verify(ctx context.Context, a Attempt) error {
	c, err := beginPostgres(a, "verify")
	if err != nil {
		return err
	}
	return c.proveEverywhere(ctx, c.new)
}

// Retire gives the old role a password that nobody knows. With one role, the old password has ended already.
func (postgres) Retire(ctx context.Context, a Attempt) error {
	c, err := beginPostgres(a, "retire")
	if err != nil {
		return err
	}
	if c.old.username == "" || c.old.username == c.new.username {
		return nil
	}
	s, err := c.alone(ctx)
	if err != nil {
		return err
	}
	defer s.close()
	end := setting{mark: markRetired, password: password(passwordLength)}
	note, err := c.change(ctx, s, c.old.username, func(r pgRole) (setting, error) {
		if r.age(a.ID) >= 0 {
			return setting{}, nil // this was done before, or it is the role's turn again
		}
		return end, nil
	})
	if err != nil || note.age(a.ID) > 0 {
		return err
	}
	if err := c.publish(ctx, c.old.username, end); err != nil {
		return err
	}
	if err := c.awaitRefusal(ctx, c.old); err != nil || !c.disconnect {
		return err
	}
	found := c.find(ctx, c.servers(), true, c.session())
	defer found.close()
	for _, s := range append(found.standbys, s) {
		if err := s.terminate(ctx, `usename = $1`, c.old.username); err != nil {
			return err
		}
	}
	return nil
}

// Fence ends the attempt's sessions and takes its change back. With one role it sets the old password again, with two it gives
// the new role a password that nobody knows. The note then says that the attempt was given up, and so stops late calls of the
// attempt. That is why Fence changes the role even if the attempt had changed nothing yet.
func (postgres) Fence(ctx context.Context, a Attempt) error {
	c, err := beginPostgres(a, "fence")
	if err != nil {
		return err
	}
	// A former primary may have come back beside the one that was changed.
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

func (c *pgCall) undo(ctx context.Context, s *pgSession) error {
	if err := s.terminate(ctx, `application_name = $1`, c.session()); err != nil || !c.new.given() {
		return err
	}
	undo := setting{mark: markUndone, password: c.old.password}
	if c.turns != nil {
		undo.password = password(passwordLength)
	}
	note, err := c.change(ctx, s, c.new.username, func(r pgRole) (setting, error) {
		switch age := r.age(c.a.ID); {
		case age > 0, age == 0 && r.mark == markUndone:
			return setting{}, nil
		case c.turns != nil:
			return undo, nil
		case !c.old.given():
			return setting{}, nil
		case age == 0:
			return setting{markUndone, c.old.password, r.back}, nil
		case r.salt != nil && refused(c.prove(ctx, s.server, c.old)):
			return setting{mark: markUndone}, nil // a person has changed the password meanwhile: it stays
		}
		return setting{markUndone, c.old.password, r.salt}, nil
	})
	switch {
	case errors.Is(err, ErrUnchanged), errors.Is(err, errPgNoRole):
		return nil // there is nothing to take back, and a late Apply would fail likewise
	case err != nil, note.age(c.a.ID) != 0, note.mark != markUndone, c.companions == nil:
		return err
	case c.turns == nil && (!c.old.given() || refused(c.prove(ctx, s.server, c.old))):
		return nil // PgBouncer must not accept a password that a person has replaced
	}
	undo.back = note.back
	return c.publish(ctx, c.new.username, undo)
}

// logins returns the logins that may change the password, in the order in which to try them.
func (c *pgCall) logins() ([]login, error) {
	switch admin := adminOf(c.a.Admin); {
	case admin.given() && admin.username == c.new.username:
		return []login{admin, c.new}, nil // the administrator's own password is rotated
	case admin.given():
		return []login{admin}, nil
	case len(c.a.Admin) > 0:
		return nil, c.permanent("the secret named by option admin needs the fields username and password")
	case c.turns != nil:
		return nil, c.permanent("mode=alternating needs an administrator: set option admin")
	}
	logins := slices.DeleteFunc([]login{c.old, c.new}, func(l login) bool { return !l.given() })
	if len(logins) == 0 {
		return nil, c.permanent("there is no login that may change the password: write the present password into the secret, or set option admin")
	}
	return logins, nil
}

// find calls pgFind as the administrator. Without one it logs in as the role, with the password that the role has now.
func (c *pgCall) find(ctx context.Context, servers []pgServer, all bool, name string) pgFound {
	return pgFind(ctx, c.step, servers, all, func(ctx context.Context, at pgServer) (s *pgSession, err error) {
		logins, err := c.logins()
		for _, l := range logins {
			if s, err = pgConnect(ctx, c.step, at, l, name); !refused(err) {
				break
			}
		}
		return s, err
	})
}

func (c *pgCall) primary(ctx context.Context, name string) (*pgSession, error) {
	return c.find(ctx, c.hosts, false, name).only()
}

// alone logs in at the primary, and ends the attempt's other sessions. They are of a leader that was stopped, and may hold the lock.
func (c *pgCall) alone(ctx context.Context) (*pgSession, error) {
	s, err := c.primary(ctx, c.session())
	if err != nil {
		return nil, err
	}
	if err := s.terminate(ctx, `application_name = $1`, c.session()); err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}
