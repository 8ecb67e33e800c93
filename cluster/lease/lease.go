// Package lease creates and drops the database users behind dynamic secrets. Each lease
// (fsm/lease.go) has one user, which is dropped when the lease expires or is revoked.
//
// The following rules handle a crash of the leader.
//
// The leader commits the lease as "creating", creates the user, and then commits the lease as
// "active". If the leader crashes in between, the lease expires at its deadline, and the user is
// dropped if it exists.
//
// The current leader retries dropping a user until the outcome is committed.
//
// A former leader's request to create a user may reach the database server late, after the user has
// been dropped. So if the creation was never confirmed, the user is dropped a second time, minutes
// later.
package lease

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base32"
	"errors"
	"fmt"
	"log/slog"
	mathrand "math/rand/v2"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Actions of the engine's audit records.
const (
	ActionAdmin = "lease.admin" // the credentials of the database administrator were read
	ActionDrop  = "lease.drop"  // an attempt to drop a database user succeeded or failed
)

// ErrAdmin means that the database administrator's credentials for a lease role cannot be read.
var ErrAdmin = errors.New("the secret with the administrator's login cannot be read")

// ErrKind means that this node does not support the requested kind of database server.
var ErrKind = errors.New("no such kind of target")

const (
	callTimeout = 20 * time.Second // for a call on behalf of a client; less than the client's timeout
	workers     = 4                // concurrent calls per vault and server
	batchSize   = 64               // leases per log entry; at most fsm.MaxLeaseBatch
)

// Config configures an Engine.
type Config struct {
	// Users maps each kind of database server, such as "redis", to the implementation that manages
	// its users.
	Users       map[string]target.Users
	Logger      *slog.Logger
	DropTimeout time.Duration // timeout for dropping one user; default 20 s
	MinInterval time.Duration // minimum time between two scans for due leases; default 200 ms
}

// Engine creates and drops database users. It holds no state that the next leader would need.
type Engine struct {
	cfg Config
	log *slog.Logger

	mu    sync.Mutex
	slots map[string]*slots // semaphores by name; an entry is removed when it has no calls
}

// slots is a semaphore that limits one vault's concurrent calls to database servers.
type slots struct {
	taken chan struct{} // one element per running call
	calls int           // number of running or waiting calls; guarded by Engine.mu
}

// New returns an Engine.
func New(cfg Config) *Engine {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	cfg.DropTimeout = cmp.Or(cfg.DropTimeout, 20*time.Second)
	cfg.MinInterval = cmp.Or(cfg.MinInterval, 200*time.Millisecond)
	return &Engine{cfg: cfg, log: cfg.Logger.With("component", "lease"), slots: map[string]*slots{}}
}

func (e *Engine) usersOfKind(kind string) (target.Users, error) {
	users, ok := e.cfg.Users[kind]
	if !ok {
		return nil, fmt.Errorf("%w: %q; %s", ErrKind, kind, target.ListKinds(kind, e.cfg.Users))
	}
	return users, nil
}

// Destinations returns the entries that a vault's allowlist must contain for a lease role with this
// configuration. See target.Destinations.
func (e *Engine) Destinations(kind string, config map[string]string) []string {
	return target.Destinations(e.cfg.Users[kind], config)
}

// Check returns an error if config is not valid for the given kind of database server.
func (e *Engine) Check(kind string, config map[string]string) error {
	users, err := e.usersOfKind(kind)
	if err != nil {
		return err
	}
	return users.Check(config)
}

// Server returns a string that identifies the database server in a lease role's configuration.
// Roles with the same vault and server share one revocation queue.
func Server(kind string, config map[string]string) string {
	if socket := config["socket"]; socket != "" {
		return kind + " " + socket
	}
	if master := config["master"]; master != "" {
		return kind + " " + master + " at " + config["sentinels"]
	}
	if config["port"] == "" { // the host may include it
		return kind + " " + config["host"]
	}
	return kind + " " + net.JoinHostPort(config["host"], config["port"])
}

// NewUser generates the name and the password of a lease's user.
func NewUser(id [16]byte) (username string, password secret.Bytes) {
	var random [25]byte
	rand.Read(random[:])
	defer clear(random[:])
	text := make([]byte, encoding.EncodedLen(len(random)))
	encoding.Encode(text, random[:])
	return Username(id), secret.New(text)
}

// Username derives the name of a lease's database user from the lease ID, so a leader needs only
// the lease to drop the user. The name has 31 characters, a length that every supported database
// accepts.
func Username(id [16]byte) string { return "hizo_" + encoding.EncodeToString(id[:]) }

// encoding uses only letters and digits, which need no escaping in SQL, in a shell or in a URL.
var encoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// expiryMargin is how long after a lease's expiry the database server itself disables the user. The
// margin allows for clock skew between that server and the cluster.
const expiryMargin = time.Minute

func userOf(role fsm.LeaseRole, l fsm.Lease, admin Admin) target.User {
	return target.User{
		Name: l.Username, Expires: time.UnixMilli(l.Expires).Add(expiryMargin), Config: role.Config.Map(),
		Admin: admin.Value,
	}
}

// Create creates the user of a lease. The user may exist even if Create returns an error. If the
// error wraps target.ErrBusy, the caller should try again with a new lease.
func (e *Engine) Create(
	ctx context.Context, role fsm.LeaseRole, l fsm.Lease, password secret.Bytes, admin Admin,
) error {
	user := userOf(role, l, admin)
	user.Password = password
	return e.call(ctx, role, holderVault(l), admin, func(ctx context.Context, users target.Users) error {
		return users.Create(ctx, user)
	})
}

// Renew updates the expiry of the lease's user on the database server. It reads the administrator's
// credentials like ReleaseAdmin.
func (e *Engine) Renew(ctx context.Context, n cluster.Leader, role fsm.LeaseRole, l fsm.Lease) error {
	t := cluster.NewTerm(n, 0, time.Now)
	current, unreadable := admin(ctx, t, role, 0, "to renew a user of "+role.Vault+"/"+role.Name)
	defer current.Wipe()
	return e.call(ctx, role, holderVault(l), current, func(ctx context.Context, users target.Users) error {
		err := unreadable
		if err == nil {
			err = users.Renew(ctx, userOf(role, l, current))
		}
		return retryAsOtherAdmins(ctx, t, role, l, current, err, users.Renew)
	})
}

// DryRun checks that a user of the role can be created and dropped. See target.DryRunUser for the
// errors.
func (e *Engine) DryRun(ctx context.Context, role fsm.LeaseRole, admin Admin) error {
	var id [16]byte
	rand.Read(id[:])
	user := userOf(role, fsm.Lease{Expires: time.Now().UnixMilli()}, admin)
	user.Name, user.Password = NewUser(id)
	defer user.Password.Wipe()
	return e.call(ctx, role, role.Vault, admin, func(ctx context.Context, users target.Users) error {
		return target.DryRunUser(ctx, users, user)
	})
}

// Drop drops the user of a lease immediately. A request handler calls it if the user was created
// but the lease could not be committed.
func (e *Engine) Drop(ctx context.Context, role fsm.LeaseRole, l fsm.Lease, admin Admin) error {
	return e.call(ctx, role, holderVault(l), admin, func(ctx context.Context, users target.Users) error {
		return users.Drop(ctx, userOf(role, l, admin))
	})
}

// acquire takes one slot of the named semaphore, which has `size` slots, and returns a function
// that frees the slot. It returns target.ErrBusy if `timeout` fires first. If `timeout` is nil,
// acquire waits until ctx is done.
func (e *Engine) acquire(ctx context.Context, name string, size int, timeout <-chan time.Time) (func(), error) {
	e.mu.Lock()
	s, ok := e.slots[name]
	if !ok {
		s = &slots{taken: make(chan struct{}, size)}
		e.slots[name] = s
	}
	s.calls++
	e.mu.Unlock()
	leave := func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		if s.calls--; s.calls == 0 {
			delete(e.slots, name)
		}
	}
	select {
	case s.taken <- struct{}{}:
		return func() { <-s.taken; leave() }, nil
	case <-timeout:
		leave()
		return nil, target.ErrBusy
	case <-ctx.Done():
		leave()
		return nil, ctx.Err()
	}
}

// holderVault returns the vault of the workload or pipeline that holds a lease. For a user who runs
// no pipeline, it returns the vault of the lease's role.
func holderVault(l fsm.Lease) string {
	pipelineVault, _, _ := strings.Cut(l.Pipeline, "/")
	return cmp.Or(fsm.VaultOfWorkload(l.Principal), pipelineVault, l.Vault)
}

// call runs one call to a database server on behalf of a client. Concurrent calls are limited per
// vault and server, so a hung server blocks only a few clients. All servers of a delegated vault
// share one limit, because a team can configure any number of servers. Waiting for that limit and
// the call itself may each take up to callTimeout. The call is retried while the server is
// busy.
//
// `holder` is the vault for which the call is made. If the role is shared with that vault, its
// calls hold or wait for at most half of the slots, so they cannot block the role's own vault.
func (e *Engine) call(
	ctx context.Context, role fsm.LeaseRole, holder string, admin Admin, do func(context.Context, target.Users) error,
) error {
	users, err := e.usersOfKind(role.Target)
	if err != nil {
		return err
	}
	name := "calls/" + role.Vault
	if admin.allowed.Unrestricted { // the vault is not delegated
		name += "/" + role.Server
	}
	timeout := time.After(callTimeout)
	if holder != role.Vault {
		release, err := e.acquire(ctx, "shared/"+holder+"/"+name, workers, timeout)
		if err != nil {
			return err
		}
		defer release()
	}
	release, err := e.acquire(ctx, name, 2*workers, timeout)
	if err != nil {
		return err
	}
	defer release()
	ctx, cancel := context.WithTimeout(admin.restrict(ctx), callTimeout)
	defer cancel()
	try := func() error {
		return target.Call(ctx, role.Target, role.Server, func(ctx context.Context) error { return do(ctx, users) })
	}
	err = try()
	for errors.Is(err, target.ErrBusy) && cluster.Pause(ctx, mathrand.N(200*time.Millisecond)) {
		// If the deadline interrupts a retry, keep the previous error, which names the real cause.
		if again := try(); again == nil || ctx.Err() == nil {
			err = again
		}
	}
	return err
}

// SafeMessage returns a description of err that is safe to show and to store. It never includes
// text from a database server, which could contain a secret.
func (e *Engine) SafeMessage(err error) string {
	if t, ok := errors.AsType[*target.Error](err); ok {
		return t.Error()
	}
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return "the server did not respond in time"
	case errors.Is(err, ErrAdmin), errors.Is(err, ErrKind), errors.Is(err, errTampered), errors.Is(err, target.ErrBusy):
		return err.Error()
	}
	return "the call failed: see the leader's log for details"
}
