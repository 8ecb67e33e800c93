// Package lease makes and drops users of database servers. Each lease (fsm/lease.go) has one user,
// who is dropped when the lease ends.
//
// What a crash leaves behind:
//
//   - A user is made between two records, "creating" and "active". After a crash in between, the lease ends at its deadline, and
//     the user is dropped then, whether or not it was made.
//   - Dropping a user is repeated, by whichever node leads, until the outcome is on record.
//   - A call that was under way when its leader stopped may reach the server late. So users whose making was never confirmed are
//     dropped a second time, minutes later.
package lease

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base32"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Actions of the engine's audit records.
const (
	ActionAdmin = "lease.admin" // the administrator's login was read
	ActionDrop  = "lease.drop"  // a user was dropped, or could not be dropped
)

// ErrAdmin says that the administrator's login for a role cannot be read.
var ErrAdmin = errors.New("the secret with the administrator's login cannot be read")

// ErrKind says that this node does not know a kind of target.
var ErrKind = errors.New("no such kind of target")

// Config of an Engine.
type Config struct {
	Users   map[string]target.Users // by kind
	Logger  *slog.Logger
	Timeout time.Duration // for dropping one user; default 10 s
	Making  time.Duration // for making one user; default 4 s, which is less than clients wait for a response
	Workers int           // calls to one server at the same time; default 4
	Batch   int           // results in one record; default 64, at most fsm.MaxLeaseBatch
	Pause   time.Duration // the shortest time between two checks of what is due; default 200 ms
}

// Engine makes and drops users. It keeps nothing that the next leader would need.
type Engine struct {
	cfg Config
	log *slog.Logger

	mu    sync.Mutex
	slots map[string]*slots // by server, while it has calls
}

// slots limit the calls to one server.
type slots struct {
	taken chan struct{} // one slot for each user that is being made
	calls int           // running or waiting; Engine.mu guards it
}

// New makes an engine.
func New(cfg Config) *Engine {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	cfg.Timeout = cmp.Or(cfg.Timeout, 10*time.Second)
	cfg.Making = cmp.Or(cfg.Making, 4*time.Second)
	cfg.Workers = cmp.Or(cfg.Workers, 4)
	cfg.Batch = min(cmp.Or(cfg.Batch, 64), fsm.MaxLeaseBatch)
	cfg.Pause = cmp.Or(cfg.Pause, 200*time.Millisecond)
	return &Engine{cfg: cfg, log: cfg.Logger.With("component", "lease"), slots: map[string]*slots{}}
}

func (e *Engine) users(kind string) (target.Users, error) {
	users, ok := e.cfg.Users[kind]
	if !ok {
		return nil, fmt.Errorf("%w: %q; possible are %s", ErrKind, kind, strings.Join(slices.Sorted(maps.Keys(e.cfg.Users)), ", "))
	}
	return users, nil
}

// Check returns an error if the options are not valid for this kind of target.
func (e *Engine) Check(kind string, config map[string]string) error {
	users, err := e.users(kind)
	if err != nil {
		return err
	}
	return users.Check(config)
}

// Server names the server of a role. Roles at the same server share one queue for dropping users.
func Server(kind string, config map[string]string) string {
	if socket := config["socket"]; socket != "" {
		return kind + " " + socket
	}
	if master := config["master"]; master != "" {
		return kind + " " + master + " at " + config["sentinels"]
	}
	return kind + " " + net.JoinHostPort(config["host"], config["port"])
}

// NewUser makes a name and a password for the user of a lease.
func NewUser(id [16]byte) (username string, password secret.Bytes) {
	var random [25]byte
	rand.Read(random[:])
	defer clear(random[:])
	text := make([]byte, encoding.EncodedLen(len(random)))
	encoding.Encode(text, random[:])
	return Username(id), secret.New(text)
}

// Username makes the name of a lease's user from the lease's id. So a leader needs nothing but the lease to drop the user. The
// name has 31 characters, which every server accepts.
func Username(id [16]byte) string { return "hizo_" + encoding.EncodeToString(id[:]) }

// encoding uses letters and digits only. They have no special meaning to a server, in a shell or in a URL.
var encoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// Admin is the administrator's login at the server of a role.
type Admin struct {
	Value   target.Value
	Version uint32
}

// Wipe clears the login.
func (a Admin) Wipe() { envelope.WipeValue(a.Value) }

// Admin releases the administrator's login for a request. why goes into the audit record.
func (e *Engine) Admin(ctx context.Context, n cluster.Leader, role fsm.LeaseRole, why string) (Admin, error) {
	return admin(ctx, cluster.NewTerm(n, 0, time.Now), role, why)
}

// admin releases the present login each time it is needed. So leases go on working when the login is rotated.
func admin(ctx context.Context, t *cluster.Term, role fsm.LeaseRole, why string) (Admin, error) {
	where := role.AdminVault + "/" + role.AdminPath
	values, err := t.Release(ctx, &fsm.ReadVersions{Refs: []fsm.Ref{{Vault: role.AdminVault, Path: role.AdminPath}}},
		fsm.Audit{Action: ActionAdmin, Resource: where, Decision: fsm.Allowed, Detail: why})
	if _, refused := errors.AsType[*cluster.CodeError](err); refused {
		return Admin{}, fmt.Errorf("%w: %s: store its fields username and password with `hizo secret put`", ErrAdmin, where)
	}
	if err != nil {
		return Admin{}, err
	}
	return Admin{Value: values[0].Value, Version: values[0].Ref.Version}, nil
}

// slack is how long after the end of a lease the server itself refuses the user. The server's clock may differ from the
// cluster's.
const slack = time.Minute

func userOf(role fsm.LeaseRole, l fsm.Lease, admin Admin) target.User {
	return target.User{
		Name: l.Username, Expires: time.UnixMilli(l.Expires).Add(slack), Config: role.Config.Map(), Admin: admin.Value,
	}
}

// Create makes the user of a lease. After an error the user may exist nevertheless.
func (e *Engine) Create(ctx context.Context, role fsm.LeaseRole, l fsm.Lease, password secret.Bytes, admin Admin) error {
	user := userOf(role, l, admin)
	user.Password = password
	return e.call(ctx, role, func(ctx context.Context, users target.Users) error { return users.Create(ctx, user) })
}

// Renew tells the server the new end of the lease.
func (e *Engine) Renew(ctx context.Context, role fsm.LeaseRole, l fsm.Lease, admin Admin) error {
	return e.call(ctx, role, func(ctx context.Context, users target.Users) error {
		return users.Renew(ctx, userOf(role, l, admin))
	})
}

// Drop drops the user of a lease at once. A request calls it if it has made the user but cannot record that.
func (e *Engine) Drop(ctx context.Context, role fsm.LeaseRole, l fsm.Lease, admin Admin) error {
	return e.call(ctx, role, func(ctx context.Context, users target.Users) error {
		return users.Drop(ctx, userOf(role, l, admin))
	})
}

// call makes one call to a server for a client. The number of such calls is limited for each server, so a server that hangs
// holds up few clients.
func (e *Engine) call(ctx context.Context, role fsm.LeaseRole, do func(context.Context, target.Users) error) error {
	users, err := e.users(role.Target)
	if err != nil {
		return err
	}
	e.mu.Lock()
	s, ok := e.slots[role.Server]
	if !ok {
		s = &slots{taken: make(chan struct{}, 2*e.cfg.Workers)}
		e.slots[role.Server] = s
	}
	s.calls++
	e.mu.Unlock()
	defer func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		if s.calls--; s.calls == 0 {
			delete(e.slots, role.Server)
		}
	}()
	ctx, cancel := context.WithTimeout(ctx, e.cfg.Making)
	defer cancel()
	select {
	case s.taken <- struct{}{}:
		defer func() { <-s.taken }()
	case <-ctx.Done():
		return ctx.Err()
	}
	return do(ctx, users)
}

// Told returns the part of an error that may be shown and stored. It never returns text of a server, which may hold a value.
func (e *Engine) Told(err error) string {
	if t, ok := errors.AsType[*target.Error](err); ok {
		return t.Error()
	}
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return "the server gave no answer in time"
	case errors.Is(err, ErrAdmin), errors.Is(err, ErrKind), errors.Is(err, errChanged):
		return err.Error()
	}
	return "the call failed: the log of the leading node says more"
}
