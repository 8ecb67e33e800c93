// Package proxy implements the credential proxy's protocols. It logs in to a server on behalf of a
// job and relays the traffic between them, so that the job uses a credential without ever seeing
// it.
//
// Jobs are untrusted, so only the options passed to New determine where the credential is sent. A
// job authenticates to the proxy with a "pass", a random password that is valid for one run of the
// job. In user-facing messages, the proxy is called "the broker".
//
// docs/reference/proxy-protocols.md lists the options, and DESIGN.md explains how to add a
// protocol.
package proxy

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/crypto/secret"
)

// Protocol proxies connections to one upstream. It is safe for concurrent use. Use the same
// Protocol for all connections to the upstream, because it holds their shared state: cancel keys
// and idle connections.
type Protocol interface {
	// Fields returns the names of the secret fields that the protocol may use. A secret need not
	// have all of them.
	Fields() []string
	// Local returns what the protocol's standard clients require of the proxy's listener.
	Local() Local
	// URL returns the URL by which standard clients reach a TCP listener.
	URL(Endpoint) string
	// OtherURL returns an alternative form of URL, such as a JDBC URL for the field
	// name.ConnectJDBC. It returns "" if the protocol does not support the field.
	OtherURL(field string, e Endpoint) string
	// Serve serves one connection from a job until either side closes it or ctx is done. When Serve
	// returns, conn is closed and all credentials are released. The error says why the job was not
	// served, and never contains a credential.
	Serve(ctx context.Context, conn net.Conn, job Job) error
	// Check logs in to the upstream server, and reports what a job could do to learn or replace the
	// credential. It changes nothing on that server.
	Check(ctx context.Context, fields map[string]secret.Bytes) ([]Finding, error)
}

// Local describes what a protocol's clients require of the proxy's listener.
type Local struct {
	Socket     string // file name of the Unix socket, without its directory; "" if clients need TCP
	PassPrefix string // required prefix of the job's per-run password, such as "sk-"
}

// Endpoint is an address on which the proxy listens for jobs.
type Endpoint struct {
	Dir     string // directory that contains Local.Socket; empty for TCP
	Address string // HOST:PORT, or the path of a Unix socket
	Pass    string // the job's per-run password; empty if the listener requires none
	// Getenv looks up a variable in the job's environment, of which the proxy may know only a part.
	// Getenv may be nil.
	Getenv func(string) string
}

// Job describes the client that opened a connection to the proxy.
type Job struct {
	Pass   string // password that the client must present; empty if the listener has authenticated the client
	Label  string // identifies the run in the upstream server's log
	Source Source
}

func (j Job) acceptsPass(pass string) bool {
	return j.Pass == "" || subtle.ConstantTimeCompare([]byte(pass), []byte(j.Pass)) == 1
}

// Source provides the credentials of an upstream.
type Source interface {
	// Acquire returns the credential for one session or request of an authorized job. If the
	// upstream server has rejected a credential, the proxy passes it as the `rejected` argument to
	// ask for a newer one. Error messages are shown to the job.
	Acquire(ctx context.Context, rejected *Credential) (*Credential, error)
	// Rejected is called when the upstream server has rejected both the original credential and the
	// newer one that Acquire returned for the retry.
	Rejected()
	// Withheld is called when the proxy has masked or blocked a response because it contained the
	// credential. `what` names the request and says what the job received instead. It contains no
	// secret.
	Withheld(what string)
}

// Credential is a version of a secret, held for one session or request.
type Credential struct {
	Fields  map[string]secret.Bytes // secret fields, which must not be wiped before Release is called
	Drain   <-chan struct{}         // closing this channel terminates the session as soon as it is idle; may be nil
	End     <-chan struct{}         // closing this channel terminates the session immediately; may be nil
	Drained func()                  // called after Drain has terminated the session; may be nil
	Release func()                  // called exactly once, when the credential is no longer in use
}

// untilEnd returns a context that is also canceled when c.End is closed.
func (c *Credential) untilEnd(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		select {
		case <-c.End:
			cancel()
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}

// Finding is one result of Check.
type Finding struct {
	Warning bool // a job may be able to read, replace or bypass the credential
	Text    string
}

func warning(format string, a ...any) Finding { return Finding{true, fmt.Sprintf(format, a...)} }
func fact(format string, a ...any) Finding    { return Finding{false, fmt.Sprintf(format, a...)} }

// loginTimeout limits the job's login to the proxy and, separately, the proxy's login to the
// upstream server.
const loginTimeout = 30 * time.Second

var (
	errRejected = errors.New("the server rejects the credential")
	errPass     = errors.New("the pass is wrong or missing: use the URL or the #pass of this run")
)

var kinds = map[string]func(*options) Protocol{"postgresql": newPostgres, "http": newHTTP}

// Kinds returns the names of all protocols, sorted.
func Kinds() []string { return slices.Sorted(maps.Keys(kinds)) }

// New checks the options of an upstream and returns its Protocol. It does no I/O. The error names
// an option that is missing, wrong or unknown, without its value.
func New(kind string, given map[string]string) (Protocol, error) {
	build, ok := kinds[kind]
	if !ok {
		return nil, fmt.Errorf("the kind of an upstream is one of: %s", strings.Join(Kinds(), ", "))
	}
	o := &options{given: given}
	p := build(o)
	if err := o.finish(); err != nil {
		return nil, err
	}
	return p, nil
}

// withCredential calls the callback with the current credential. If the callback returns
// errRejected, it is called once more with a refreshed credential. The callback's context is
// canceled when Credential.End is closed.
func withCredential(ctx context.Context, source Source, use func(context.Context, *Credential) error) error {
	try := func(c *Credential) error {
		ctx, cancel := c.untilEnd(ctx)
		defer cancel()
		return use(ctx, c)
	}
	held, err := source.Acquire(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { held.Release() }()
	if err := try(held); !errors.Is(err, errRejected) {
		return err
	}
	fresh, err := source.Acquire(ctx, held)
	if err != nil {
		return fmt.Errorf("%w, and no newer one is available: %w", errRejected, err)
	}
	held.Release()
	held = fresh
	if err = try(held); errors.Is(err, errRejected) {
		source.Rejected()
	}
	return err
}
