package values

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/secret"
)

// Cluster is a Source that gets its values from a cluster.
type Cluster struct {
	// Broker resolves hizo-connect:// references to the connection details of the local credential
	// proxy. Set it before the first Fetch.
	Broker func(context.Context, name.ConnectReference) (string, error)
	// Injector fetches the values from the cluster. It defaults to the client's SecretService.
	Injector inject.Injector

	job     Job
	cluster *client.Client
	leases  *Leases
	note    func(format string, args ...any)
	baseCtx context.Context // context of the watches
	end     context.CancelFunc

	// These fields hold the results of the last Fetch. Only the goroutine that calls Fetch may
	// access them.
	have    map[string]uint32 // fetched version of each secret, except where the reference pins a version
	pinned  map[string]bool   // secrets of the references that pin a version
	leased  bool
	offline time.Duration
	fetched bool // whether the cluster has ever returned the values
	warned  []string
	sources []string // NAME=SOURCE of the pipeline's variables, as of the last successful Fetch
	stream  *stream  // open watches, or nil if nothing is watched

	// Only the goroutine that calls the Uses method may access these fields.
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
	set, err := c.fetch(ctx)
	if IsDenial(err) {
		c.stopWatching()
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

// errWithdrawn means that a pipeline has lost a variable since the last successful Fetch.
var errWithdrawn = errors.New("a variable was removed from the pipeline, and the other values cannot be fetched")

func (c *Cluster) fetch(ctx context.Context) (*Set, error) {
	set := &Set{}
	ok := false
	defer func() {
		if !ok {
			set.Wipe()
		}
	}()
	c.have, c.pinned, c.leased = map[string]uint32{}, map[string]bool{}, false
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
		c.leases.dropDenied(ctx)
	}
	if err != nil {
		return nil, err
	}
	c.fetched = true
	defer got.Wipe() // the returned Set has its own copies of the values
	c.offline, set.Offline = got.Offline, got.Offline
	for _, text := range got.Warnings {
		if !slices.Contains(c.warned, text) {
			c.note("warning: %s", text)
		}
	}
	c.warned = got.Warnings
	declared := got.Variables[len(request.Encrypted):]
	sources := c.sourcesOf(declared)
	if err = c.addWants(ctx, set, got, at); err == nil {
		err = c.addPipeline(ctx, set, declared)
	}
	if err != nil {
		// The outage of a lease's server or an upstream must not hide that a variable is gone.
		if slices.ContainsFunc(c.sources, func(s string) bool { return !slices.Contains(sources, s) }) {
			err = fmt.Errorf("%w: %w", errWithdrawn, err)
		}
		return nil, err
	}
	if missing := c.missing(got.Missing); len(missing) > 0 {
		return nil, &MissingError{Pipeline: got.Pipeline, Variables: missing}
	}
	ok, c.sources = true, sources
	return set, nil
}

// sourcesOf returns NAME=SOURCE for each of a pipeline's variables that the job uses.
func (c *Cluster) sourcesOf(declared []inject.Variable) (sources []string) {
	for _, v := range declared {
		if !c.wanted(v.Name) {
			sources = append(sources, v.Name+"="+v.Source)
		}
	}
	return sources
}

// addWants adds the variables that the job defines itself. See Job.request for the `at` argument.
func (c *Cluster) addWants(ctx context.Context, set *Set, got *inject.Values, at []int) error {
	for i, w := range c.job.Wants {
		var err error
		switch {
		case w.Ref != nil:
			v := got.Values[at[i]]
			c.add(set, w.Name, *w.Ref, v.Value, v.Version)
		case w.Composed != nil:
			err = c.compose(ctx, set, w.Name, w.Composed, got.Values[at[i]:])
		case w.Connect != nil:
			err = c.connect(ctx, set, w.Name, *w.Connect)
		case w.Encrypted != "":
			v := got.Variables[at[i]]
			set.Values = append(set.Values, Value{Name: w.Name, Bytes: v.Value.Clone(), Text: v.Source})
		default:
			err = c.lease(ctx, set, w.Name, *w.Lease)
		}
		if err != nil {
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
func (c *Cluster) addPipeline(ctx context.Context, set *Set, variables []inject.Variable) error {
	for _, v := range variables {
		if c.wanted(v.Name) {
			continue
		}
		var err error
		switch {
		case v.Composition != nil:
			err = c.compose(ctx, set, v.Name, v.Composition, v.Parts)
		case v.Connect:
			var ref name.ConnectReference
			if ref, err = name.ParseConnectReference(v.Source); err == nil {
				err = c.connect(ctx, set, v.Name, ref)
			}
		case v.Lease:
			var ref name.LeaseReference
			if ref, err = name.ParseLeaseReference(v.Source); err == nil {
				err = c.lease(ctx, set, v.Name, ref)
			}
		case name.IsReference(v.Source):
			var ref name.Reference
			if ref, err = name.ParseReference(v.Source); err == nil {
				c.add(set, v.Name, ref, v.Value, v.Version)
			}
		default:
			set.Values = append(set.Values, Value{Name: v.Name, Bytes: v.Value.Clone(), Text: v.Source})
		}
		if err != nil {
			return fmt.Errorf("variable %s of the pipeline: %w", v.Name, err)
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
func (c *Cluster) compose(
	ctx context.Context, set *Set, variable string, text *name.Composition, fields []inject.Value,
) error {
	var parts Set
	var plain [][]byte
	leased := false
	for i, p := range text.Parts {
		if p.Ref != nil {
			c.add(&parts, variable, *p.Ref, fields[0].Value, fields[0].Version)
			fields = fields[1:]
		} else if err := c.lease(ctx, &parts, variable, *p.Lease); err != nil {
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

func (c *Cluster) connect(ctx context.Context, set *Set, variable string, ref name.ConnectReference) error {
	text, err := c.Broker(ctx, ref)
	if err == nil {
		set.Values = append(set.Values, Value{
			Name: variable, Bytes: secret.New([]byte(text)), Text: ref.String(), Leased: true, Brokered: true,
		})
		c.leased = true
	}
	return err
}

func (c *Cluster) lease(ctx context.Context, set *Set, variable string, ref name.LeaseReference) error {
	v, err := c.leases.credential(ctx, ref)
	if err != nil {
		return err
	}
	set.Values = append(set.Values, Value{Name: variable, Bytes: v, Text: ref.String(), Leased: true})
	c.leased = true
	return nil
}
