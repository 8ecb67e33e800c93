package values

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/client/leases"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/transport/limit"
)

// Cluster is a Source that gets its values from a cluster.
type Cluster struct {
	// Broker resolves hizo-connect:// references to the connection details of the local credential
	// proxy. Set it before the first Fetch. It must return the details that it already has even if
	// the context is done.
	Broker func(context.Context, name.ConnectReference) (string, error)
	// Injector fetches the values from the cluster. It defaults to the client's SecretService.
	Injector inject.Injector
	// Lease, if set, provides the fields of leases, so that this source creates none.
	Lease func(name.LeaseReference) (secret.Bytes, error)
	// Outer, if set, provides all values in place of the cluster: it asks an enclosing `hizo run`.
	Outer func(context.Context) (*Set, error)

	job     Job
	cluster *client.Client
	leases  *Leases
	note    func(format string, args ...any)
	baseCtx context.Context // context of the watches
	end     context.CancelFunc

	// These fields hold the results of the last Fetch. Only the goroutine that calls Fetch may
	// access them.
	have     map[string]uint32 // fetched version of each secret, except where the reference pins a version
	pinned   map[string]bool   // secrets of the references that pin a version
	leased   bool
	offline  time.Duration
	fetched  bool // whether the cluster has ever returned the values
	warned   []string
	pipeline string  // VAULT/NAME, as the cluster has reported it
	stream   *stream // open watches, or nil if nothing is watched
	// following is true once Await was called, which means that the job is running.
	following bool
	// credentials holds copies of the leased values, for use while a lease cannot be replaced.
	credentials map[name.LeaseReference]secret.Bytes

	// mu guards the fields below, because Close can be called while an Acknowledger calls Uses.
	mu       limit.Mutex
	consumer *client.Consumer
	leave    context.CancelFunc
	left     chan struct{}
}

// NewCluster creates a source of values for job. The caller must close the client, which can be nil
// if the job needs no values. The `note` function shows warnings to the user.
func NewCluster(job Job, cluster *client.Client, note func(format string, args ...any)) *Cluster {
	c := &Cluster{job: job, cluster: cluster, note: note}
	if cluster != nil {
		c.Injector = cluster.Secrets()
		c.leases = NewLeases(cluster, cluster.Leases(), job.Execution, note)
	}
	c.baseCtx, c.end = context.WithCancel(context.Background())
	return c
}

// Client returns the client that was passed to NewCluster.
func (c *Cluster) Client() *client.Client { return c.cluster }

// Leased reports whether the last Fetch returned a value that is valid only while this process
// runs: a leased credential, or the address of this process's credential proxy.
func (c *Cluster) Leased() bool { return c.leased }

// Pipeline returns the VAULT/NAME of the pipeline whose variables the last Fetch returned.
func (c *Cluster) Pipeline() string { return c.pipeline }

// MissingError means that the pipeline expects the job to supply certain encrypted variables, and
// the job did not.
type MissingError struct {
	Pipeline  string
	Variables []string
}

func (e *MissingError) Error() string {
	return fmt.Sprintf("the pipeline %s expects encrypted variables in these variables, which this job does not have: %s: set them in its environment or in an --env-file to the output of `hizo pipeline encrypt`",
		e.Pipeline, strings.Join(e.Variables, ", "))
}

// Fetch implements Source.
func (c *Cluster) Fetch(ctx context.Context) (*Set, error) {
	if c.Outer != nil {
		return c.Outer(ctx)
	}
	set, err := c.fetch(ctx)
	if IsDenial(err) {
		c.stopWatching()
		c.setCredentials(nil)
		c.cluster.DiscardToken(err)
	}
	return set, err
}

// withRelogin runs `call`. If the cluster rejects the token, it discards the token and runs `call`
// once more, which may log in again. If that second call fails because of an outage, withRelogin
// still reports the original rejection.
func withRelogin(cluster *client.Client, call func() error) error {
	rejection := call()
	if !cluster.DiscardToken(rejection) {
		return rejection
	}
	if err := call(); err == nil || IsDenial(err) {
		return err
	}
	return rejection
}

// setCredentials replaces c.credentials, and wipes the old ones.
func (c *Cluster) setCredentials(credentials map[name.LeaseReference]secret.Bytes) {
	for _, v := range c.credentials {
		v.Wipe()
	}
	c.credentials = credentials
}

// leaseWait is how long a Fetch of a running job waits for new leases. It limits how long a
// database that does not respond can delay the other values. Together with denialWait, it is
// shorter than confirmTimeout.
const leaseWait = 3 * time.Second

// resolver is the state of one Fetch while it resolves the variables.
type resolver struct {
	*Cluster
	deadline time.Time // when to stop waiting for new leases, if the job is running
	// roles holds the lease of each role, or the failure to get one. Each role is requested once,
	// so that a user name and its password come from the same lease.
	roles   map[name.LeaseRole]func() (*leases.Set, error)
	used    map[name.LeaseReference]secret.Bytes // the next value of Cluster.credentials
	issued  bool                                 // whether a leased value differs from the previous one
	failure error                                // the first failure of a source, other than a denial
}

func (c *Cluster) fetch(ctx context.Context) (*Set, error) {
	request, at := c.job.request()
	got := &inject.Values{}
	var err error
	if c.job.Injects() {
		attempt := func() (err error) {
			got, err = inject.Fetch(ctx, c.Injector, request)
			return err
		}
		if c.fetched {
			err = withRelogin(c.cluster, attempt)
		} else { // the first call may include the login, which must not be repeated
			err = attempt()
		}
	}
	if c.leases != nil && (err == nil || IsDenial(err)) {
		c.leases.dropDenied()
	}
	if err != nil {
		return nil, err
	}
	c.fetched, c.pipeline = true, got.Pipeline
	defer got.Wipe() // the returned Set has its own copies of the values
	c.have, c.pinned, c.leased, c.offline = map[string]uint32{}, map[string]bool{}, false, got.Offline
	for _, text := range got.Warnings {
		if !slices.Contains(c.warned, text) {
			c.note("warning: %s", text)
		}
	}
	c.warned = got.Warnings
	r := &resolver{
		Cluster: c, deadline: time.Now().Add(leaseWait),
		roles: map[name.LeaseRole]func() (*leases.Set, error){}, used: map[name.LeaseReference]secret.Bytes{},
	}
	set := &Set{Offline: got.Offline}
	if err = r.addWants(ctx, set, got, at); err == nil {
		err = r.addPipeline(ctx, set, got.Variables[len(request.Encrypted):])
	}
	c.setCredentials(r.used)
	if missing := c.missing(got.Missing); err == nil && len(missing) > 0 {
		err = &MissingError{Pipeline: got.Pipeline, Variables: missing}
	}
	switch {
	case err == nil && r.failure == nil:
		return set, nil
	// A job with only leases and upstreams makes no Inject call. For such a job, a new lease or
	// the failure itself must show that the cluster has responded.
	case err == nil && ctx.Err() == nil && (c.job.Injects() || r.issued || IsSourceOutage(r.failure)):
		return nil, &PartialError{Set: set, Err: r.failure}
	}
	set.Wipe()
	return nil, cmp.Or(err, r.failure)
}

// skip handles the result of resolving a variable. It returns err if that is a denial, which ends
// the Fetch. After any other error it marks the variable as unavailable, and returns nil.
func (r *resolver) skip(set *Set, variable string, err error) error {
	if err == nil || IsDenial(err) {
		return err
	}
	r.failure, set.Unavailable = cmp.Or(r.failure, err), append(set.Unavailable, variable)
	return nil
}

// addWants adds the variables that the job defines itself. See Job.request for the `at` argument.
func (r *resolver) addWants(ctx context.Context, set *Set, got *inject.Values, at []int) error {
	for i, w := range r.job.Wants {
		var err error
		switch {
		case w.Ref != nil:
			v := got.Values[at[i]]
			r.add(set, w.Name, *w.Ref, v.Value, v.Version)
		case w.Composed != nil:
			err = r.compose(ctx, set, w.Name, w.Composed, got.Values[at[i]:])
		case w.Connect != nil:
			err = r.connect(ctx, set, w.Name, *w.Connect)
		case w.Encrypted != "":
			v := got.Variables[at[i]]
			set.Values = append(set.Values, Value{Name: w.Name, Bytes: v.Value.Clone(), Text: v.Source})
		default:
			err = r.lease(ctx, set, w.Name, *w.Lease)
		}
		if err := r.skip(set, w.Name, err); err != nil {
			return err
		}
	}
	return nil
}

// missing returns the names in `names` that the job does not set itself.
func (c *Cluster) missing(names []string) []string {
	return slices.DeleteFunc(slices.Clone(names), c.wanted)
}

// wanted reports whether the job itself sets a variable.
func (c *Cluster) wanted(variable string) bool {
	return slices.ContainsFunc(c.job.Wants, func(w Want) bool { return w.Name == variable })
}

// addPipeline adds the pipeline's variables to set, except those that the job defines itself.
func (r *resolver) addPipeline(ctx context.Context, set *Set, variables []inject.Variable) error {
	for _, v := range variables {
		if r.wanted(v.Name) {
			continue
		}
		var err error
		switch {
		case v.Composition != nil:
			err = r.compose(ctx, set, v.Name, v.Composition, v.Parts)
		case v.Connect:
			var ref name.ConnectReference
			if ref, err = name.ParseConnectReference(v.Source); err == nil {
				err = r.connect(ctx, set, v.Name, ref)
			}
		case v.Lease:
			var ref name.LeaseReference
			if ref, err = name.ParseLeaseReference(v.Source); err == nil {
				err = r.lease(ctx, set, v.Name, ref)
			}
		case name.IsReference(v.Source):
			var ref name.Reference
			if ref, err = name.ParseReference(v.Source); err == nil {
				r.add(set, v.Name, ref, v.Value, v.Version)
			}
		default:
			set.Values = append(set.Values, Value{Name: v.Name, Bytes: v.Value.Clone(), Text: v.Source})
		}
		if err != nil {
			err = fmt.Errorf("variable %s of the pipeline: %w", v.Name, err)
		}
		if err := r.skip(set, v.Name, err); err != nil {
			return err
		}
	}
	return nil
}

func (c *Cluster) add(set *Set, variable string, ref name.Reference, value secret.Bytes, version uint32) {
	set.Values = append(set.Values, Value{
		Name: variable, Bytes: value.Clone(), Secret: ref.Resource.String(), Version: version, Pinned: ref.Version != 0,
		Text: ref.String(),
	})
	if ref.Version == 0 {
		c.have[ref.Resource.String()] = version
	} else {
		c.pinned[ref.Resource.String()] = true
	}
}

// compose adds a variable whose value is built from several references. The `fields` slice must
// begin with the fetched values of the secret references, in the order of the references.
func (r *resolver) compose(
	ctx context.Context, set *Set, variable string, text *name.Composition, fields []inject.Value,
) error {
	var parts Set
	var plain [][]byte
	leased := false
	for i, p := range text.Parts {
		if p.Ref != nil {
			r.add(&parts, variable, *p.Ref, fields[0].Value, fields[0].Version)
			fields = fields[1:]
		} else if err := r.lease(ctx, &parts, variable, *p.Lease); err != nil {
			parts.Wipe()
			return err
		}
		plain, leased = append(plain, parts.Values[i].Bytes.Reveal()), leased || p.Lease != nil
	}
	filled, err := text.Fill(plain)
	if err != nil {
		parts.Wipe()
		return err
	}
	set.Values = append(set.Values, Value{
		Name: variable, Bytes: secret.New(filled), Leased: leased, Parts: parts.Values,
	})
	return nil
}

// connect adds a connection detail of the credential proxy, which may have to wait for a lease.
func (r *resolver) connect(ctx context.Context, set *Set, variable string, ref name.ConnectReference) error {
	if r.following {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, r.deadline)
		defer cancel()
	}
	text, err := r.Broker(ctx, ref)
	if err == nil {
		set.Values = append(set.Values, Value{
			Name: variable, Bytes: secret.New([]byte(text)), Text: ref.String(), Leased: true, Brokered: true,
		})
		r.leased = true
	}
	return err
}

// lease adds a field of a lease. If the lease cannot be replaced, it adds the previous value,
// unless that was revoked.
func (r *resolver) lease(ctx context.Context, set *Set, variable string, ref name.LeaseReference) error {
	if r.Lease != nil {
		v, err := r.Lease(ref)
		if err == nil {
			set.Values = append(set.Values, Value{Name: variable, Bytes: v, Text: ref.String(), Leased: true})
		}
		return err
	}
	role := ref.LeaseRole
	if r.roles[role] == nil {
		r.roles[role] = sync.OnceValues(func() (*leases.Set, error) {
			if r.following {
				return r.leases.getWithin(role, r.deadline)
			}
			return r.leases.Get(ctx, role)
		})
	}
	lease, err := r.roles[role]()
	v, ok := r.credentials[ref]
	switch {
	case err == nil:
		previous := v
		v, _ = lease.Value(ref)
		r.issued = r.issued || !v.Equal(previous)
	case !ok || IsDenial(err) || r.leases.wasRevoked(role):
		return err
	default:
		r.failure = cmp.Or(r.failure, err)
	}
	if _, ok := r.used[ref]; !ok {
		r.used[ref] = v.Clone()
	}
	set.Values = append(set.Values, Value{Name: variable, Bytes: v.Clone(), Text: ref.String(), Leased: true})
	r.leased = true
	return nil
}
