package pipeline

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Verdicts that Check can return for a variable.
const (
	verdictGets     = "gets"
	verdictRotating = "rotating"
	verdictExpires  = "expires"
	verdictDepends  = "depends"
	verdictDenied   = "denied"
)

const expiresSoon = 14 * 24 * time.Hour

type checkedVariable = hizov1.CheckPipelineResponse_Variable

// Check reports what the next run of a pipeline would receive. The response contains no values, and
// nothing about other pipelines.
func (s *Service) Check(ctx context.Context, req *hizov1.CheckPipelineRequest) (*hizov1.CheckPipelineResponse, error) {
	n, err := request.ParsePipeline(req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	call := showCall(n, "check")
	return gate.Read(ctx, s.gate, call, func(res *gate.Result) (*hizov1.CheckPipelineResponse, error) {
		a, err := s.gate.Recheck(ctx, res, call)
		if err != nil {
			return nil, err
		}
		c, err := newPipelineCheck(a, n)
		if err != nil {
			return nil, err
		}
		for _, v := range c.run.Pipeline.Variables {
			if err := cmp.Or(ctx.Err(), c.checkVariable(v)); err != nil {
				return nil, err
			}
		}
		if err := c.checkIDTokens(); err != nil {
			return nil, err
		}
		out, rejected := c.out, func(v *checkedVariable) bool { return v.Verdict == verdictDenied }
		out.Ready = len(out.Runners) > 0 && !slices.ContainsFunc(out.Variables, rejected)
		var variables, consumers uint32
		out.Variables, variables = request.MostUrgent(s.limits, out.Variables, rejected)
		out.Consumers, consumers = request.MostUrgent(s.limits, c.consumers(),
			func(u *hizov1.CheckPipelineResponse_Consumer) bool { return u.Version < u.Current })
		out.Omitted, out.Warnings = variables+consumers, s.limits.TruncateLines(out.Warnings)
		if req.GetWithRuns() {
			err = c.addRuns(ctx)
		}
		return out, err
	})
}

// pipelineCheck holds the state of one Check call.
type pipelineCheck struct {
	*gate.Attempt
	policies *policy.Set
	run      *gate.Run
	expander *grant.FieldExpander
	runners  []string         // principals that may run the pipeline, including disabled ones
	enabled  []*gate.Caller   // the enabled principals in runners
	brokered []name.Reference // secrets used by the pipeline's upstreams
	decided  map[policy.Resource]*checkedVariable
	out      *hizov1.CheckPipelineResponse
}

func newPipelineCheck(a *gate.Attempt, n name.PipelineName) (*pipelineCheck, error) {
	p, exists, err := a.FindPipeline(n)
	if err != nil || !exists {
		return nil, cmp.Or(err, request.PipelineNotFound(n))
	}
	run := &gate.Run{Pipeline: p, Name: n.String()}
	c := &pipelineCheck{
		Attempt: a, runners: grant.Runners(a.Store, &p), decided: map[policy.Resource]*checkedVariable{},
		out: &hizov1.CheckPipelineResponse{},
		run: run, expander: grant.NewFieldExpander(run),
	}
	for _, runner := range c.runners {
		principal, _ := name.ParseGrantee(runner)
		switch who, enabled, err := a.Lookup(principal); {
		case err != nil:
			return nil, err
		case enabled:
			c.enabled, c.out.Runners = append(c.enabled, who), append(c.out.Runners, runner)
		default:
			c.out.Warnings = append(c.out.Warnings, runner+" is disabled and can't log in: ask a SecurityEngineer why")
		}
	}
	if len(c.runners) == 0 {
		c.out.Warnings = append(c.out.Warnings, fmt.Sprintf(
			"no identity runs this pipeline: ask a SecurityEngineer for `hizo pipeline allow %s WHO`", n))
	}
	c.policies, err = a.Policies()
	return c, err
}

// add adds a variable to the response. If the policies deny or restrict the action, it sets the
// variable's verdict accordingly. An existing "denied" verdict is never replaced.
func (c *pipelineCheck) add(v *checkedVariable, action policy.Action, on policy.Resource) {
	by, known := c.decided[on]
	if !known {
		by = c.decide(action, on)
		c.decided[on] = by
	}
	if by != nil && v.Verdict != verdictDenied {
		v.Verdict, v.Why = by.Verdict, by.Why
	}
	c.out.Variables = append(c.out.Variables, v)
}

// decide evaluates the policies for an action, and returns the verdict to show for the variable. It
// returns nil if the policies allow the action for every principal that runs the pipeline,
// regardless of login method.
func (c *pipelineCheck) decide(action policy.Action, on policy.Resource) *checkedVariable {
	var rejected, forbids, maybe []string
	for _, who := range c.enabled {
		q, err := c.RequestOf(who, c.run.Pipeline.Vault, &gate.Subject{Action: action, Resource: on, Granted: true})
		if err != nil {
			return &checkedVariable{Verdict: verdictDenied, Why: apierror.From(err).Message}
		}
		reach := c.policies.Reach(q)
		if maybe = append(maybe, reach.MaybeForbids...); !reach.Possible() {
			rejected, forbids = append(rejected, who.Name), append(forbids, reach.Forbids...)
		}
	}
	list := func(names []string) string { return request.Truncate(strings.Join(names, ", "), 200) }
	switch {
	case len(rejected) > 0:
		return &checkedVariable{
			Verdict: verdictDenied,
			Why: fmt.Sprintf("the policy %s forbids it to %s: a SecurityEngineer can change that",
				list(request.PolicyNames(forbids)), list(rejected)),
		}
	case len(maybe) > 0:
		return &checkedVariable{
			Verdict: verdictDepends,
			Why: fmt.Sprintf("the policy %s decides by the time, the address or the login of the run",
				list(request.PolicyNames(maybe))),
		}
	}
	return nil
}

func (c *pipelineCheck) checkVariable(v fsm.PipelineVariable) error {
	if v.Reference == "" {
		return c.checkEncrypted(v)
	}
	for _, text := range name.References(v.Reference) {
		kind, check := "secret", c.checkSecret
		if name.IsLeaseReference(text) {
			kind, check = "lease", c.checkLease
		} else if name.IsConnectReference(text) {
			kind, check = "connect", c.checkConnect
		}
		if err := grant.CheckShared(c.Attempt, text, c.run.Pipeline.Vault); gate.IsDenial(err) {
			c.out.Variables = append(c.out.Variables, &checkedVariable{
				Name: v.Name, Kind: kind, Source: text, Verdict: verdictDenied,
				Why: fmt.Sprintf("%v, or remove the variable with `hizo pipeline env unset %s %s`",
					err, c.run.Name, v.Name),
			})
		} else if err != nil {
			return err
		} else if err := check(grant.DisplayName(v.Name), text); err != nil {
			return err
		}
	}
	return nil
}

func (c *pipelineCheck) checkEncrypted(v fsm.PipelineVariable) error {
	p := &c.run.Pipeline
	out := &checkedVariable{Name: v.Name, Kind: "encrypted", Verdict: verdictGets}
	if len(v.Encrypted) == 0 {
		out.Verdict, out.Why = verdictDepends, "the job has to bring the encrypted variable"
	} else if o, err := grant.OpenEncrypted(c.Attempt, p, v.Name, string(v.Encrypted)); gate.IsDenial(err) {
		out.Verdict, out.Why = verdictDenied, strings.TrimPrefix(err.Error(), "variable "+v.Name+": ")
	} else if err != nil {
		return err
	} else {
		o.Value.Wipe()
		key, _ := p.Key(o.Encrypted.KeyID[:])
		out.UntilUnix = min(o.Encrypted.Expires, cmp.Or(key.Until/1000, o.Encrypted.Expires))
		if out.UntilUnix*1000-c.Now < expiresSoon.Milliseconds() {
			out.Verdict, out.Why = verdictExpires, "encrypt the value again before it expires"
		}
	}
	c.add(out, policy.Open, policy.Pipeline(p.Vault, p.Name))
	return nil
}

func (c *pipelineCheck) checkLease(variable, text string) error {
	ref, err := name.ParseLeaseReference(text)
	if err != nil {
		return err
	}
	out := &checkedVariable{
		Name: variable, Kind: "lease", Source: text, Verdict: verdictGets,
		Why: "a new user for each run, if its server is reachable",
	}
	if why := grant.WhyNoLease(c.Store, ref.Vault, ref.Role); why != "" {
		out.Verdict, out.Why = verdictDenied, why
	}
	c.add(out, policy.Lease, policy.LeaseRole(ref.Vault, ref.Role))
	return nil
}

func (c *pipelineCheck) checkConnect(variable, text string) error {
	ref, err := name.ParseConnectReference(text)
	if err != nil {
		return err
	}
	u := grant.UpstreamUse{Name: ref.Upstream}
	if u.Stored, u.Found, err = grant.FindUpstream(c.Attempt, u.Name); err != nil {
		return err
	}
	out := &checkedVariable{
		Name: variable, Kind: "connect", Source: text, Verdict: verdictGets,
		Why: "the broker gets the credential, and the job a way to the broker",
	}
	state, err := u.State(c.Attempt)
	if out.Version = state.GetVersion(); err != nil {
		out.Verdict, out.Why = verdictDenied, apierror.From(err).Message
	} else if u.Stored.LeaseRole != "" && grant.WhyNoLease(c.Store, ref.Vault, u.Stored.LeaseRole) != "" {
		out.Verdict = verdictDenied
		out.Why = "the upstream's lease role has no admin secret or has reached its limit: ask a SecurityEngineer"
	} else if rotation, ok := c.Store.Rotation(ref.Vault, u.Stored.Secret); ok &&
		rotation.Attempt.State != fsm.RotationIdle {
		out.Verdict, out.UntilUnix = verdictRotating, grant.RetiresUnix(c.Store, &rotation)
	}
	if u.Stored.Secret != "" {
		if ref.Vault == c.run.Pipeline.Vault { // sharing an upstream does not share its secret's dates
			c.markDue(out, ref.Vault, u.Stored.Secret, c.Store.SecretAge(ref.Vault, u.Stored.Secret).Fields)
		}
		c.brokered = append(c.brokered, name.Reference{
			Resource: name.Resource{Vault: ref.Vault, Path: u.Stored.Secret},
		})
	}
	c.add(out, policy.Connect, grant.UpstreamResource(u.Stored))
	return nil
}

// unreadable maps an error reason to an explanation of why a version cannot be read.
var unreadable = map[string]string{
	hizov1.ReasonNotFound:  "the secret or its version does not exist: check the spelling, or ask a SecurityEngineer to store it",
	hizov1.ReasonDeleted:   "the version is deleted: ask a SecurityEngineer for `hizo secret undelete`",
	hizov1.ReasonDestroyed: "the version is destroyed: ask a SecurityEngineer to store a new one",
}

func (c *pipelineCheck) checkSecret(variable, text string) error {
	parsed, err := name.ParseGrant(text)
	if err != nil {
		return err
	}
	ref, on := grant.Reference{Reference: parsed, Variable: variable}, policy.Secret(parsed.Vault, parsed.Path)
	reject := func(why string) error {
		c.add(&checkedVariable{Name: variable, Kind: "secret", Source: text, Verdict: verdictDenied, Why: why},
			policy.Inject, on)
		return nil
	}
	stored, err := c.OpenDraft(ref.StoredRef())
	if err != nil {
		if why, ok := unreadable[apierror.From(err).Reason]; ok {
			return reject(why)
		}
		return err
	}
	fields := map[string]secret.Bytes{} // field names only; the values are empty
	for _, field := range stored.Fields() {
		fields[field] = secret.New(nil)
	}
	dates := c.Store.FieldDates(stored.From, stored.Fields())
	stored.Wipe()
	refs := []grant.Reference{ref}
	if ref.Field == name.AllFields {
		var notes hizov1.InjectResponse
		if refs, err = c.expander.Expand(ref, fields, &notes); err != nil {
			return reject(apierror.From(err).Message)
		}
		if c.out.Warnings = append(c.out.Warnings, notes.Warnings...); len(refs) == 0 {
			// The wildcard matched no field. Check the wildcard reference anyway, because the run
			// fails if a policy denies it.
			refs = []grant.Reference{ref}
		}
	} else if _, ok := fields[ref.Field]; !ok {
		return reject(fmt.Sprintf("version %d has no field %s: check the spelling, or ask a SecurityEngineer to store it", stored.From.Version, ref.Field))
	}
	rotation, rotates := c.Store.Rotation(ref.Vault, ref.Path)
	for _, ref := range refs {
		out := &checkedVariable{
			Name: ref.Variable, Kind: "secret", Source: ref.String(), Version: stored.From.Version,
			Verdict: verdictGets,
		}
		if rotates && ref.Version != 0 {
			out.Why = "the reference names a version, and the secret is rotated: its server may reject this value"
		} else if rotates && rotation.Attempt.State != fsm.RotationIdle {
			out.Verdict, out.UntilUnix = verdictRotating, grant.RetiresUnix(c.Store, &rotation)
		}
		c.markDue(out, ref.Vault, ref.Path, dates[ref.Field])
		c.add(out, policy.Inject, on)
	}
	return nil
}

// markDue notes that a variable's value should be renewed. It does not change the verdict.
func (c *pipelineCheck) markDue(v *checkedVariable, vault, path string, d fsm.FieldDates) {
	date := func(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.DateOnly) }
	due, why := c.Store.Due(vault, path, d, c.Now), ""
	switch due {
	case fsm.DueExpired:
		why = "the value expired on " + date(d.Expires)
	case fsm.DueOld:
		why = "the value has not changed since " + date(d.Changed) + ", and exceeds the vault's maximum age"
	case fsm.DueExpiring:
		why = "the value expires on " + date(d.Expires)
	default:
		return
	}
	if v.Due = string(due); v.Why != "" {
		why = v.Why + "; " + why
	}
	v.Why = why
}

// consumers returns the clients that have reported using one of the pipeline's secrets. It includes
// only runs of this pipeline.
func (c *pipelineCheck) consumers() (list []*hizov1.CheckPipelineResponse_Consumer) {
	seen := map[name.Resource]bool{}
	for _, ref := range append(grant.SecretReferences(c.run), c.brokered...) {
		shared, _ := c.IsShared(policy.Secret(ref.Vault, ref.Path), c.run.Pipeline.Vault)
		if seen[ref.Resource] || !shared {
			continue
		}
		seen[ref.Resource] = true
		head, _ := c.Store.Secret(ref.Vault, ref.Path)
		for _, u := range c.Store.Consumers(ref.Vault, ref.Path) {
			// A user may also run the pipelines of other teams, so include a user's consumer only
			// if it was registered for this pipeline.
			if slices.Contains(c.run.Pipeline.Identities, u.Principal) || u.Requester != nil && u.Requester.Pipeline == c.run.Name {
				list = append(list, &hizov1.CheckPipelineResponse_Consumer{
					Principal: u.Principal, Id: u.ID, Secret: ref.Resource.String(), Version: u.Version,
					Current:  head.Current,
					SeenUnix: u.Seen / 1000, Stale: u.Expires <= c.Now,
				})
			}
		}
	}
	return list
}

// checkIDTokens adds a verdict for each audience of the pipeline.
func (c *pipelineCheck) checkIDTokens() error {
	p := &c.run.Pipeline
	allowed, err := grant.LoadAudiences(c.Attempt, p.Vault, p.Name)
	if err != nil {
		return err
	}
	for _, a := range allowed.Audiences {
		out := &checkedVariable{Name: "--id-token", Kind: "id-token", Source: a.Name, Verdict: verdictGets}
		if _, _, err := grant.SigningKey(c.Attempt); err != nil {
			out.Verdict, out.Why = verdictDenied, apierror.From(err).Message
		}
		c.add(out, policy.Open, policy.Pipeline(p.Vault, p.Name))
	}
	return nil
}
