package overview

import (
	"errors"
	"fmt"
	"slices"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Reasons why a variable fails every run. Each continues the text "the variable NAME".
var (
	errNotShared = errors.New("refers to something in another vault that is not shared")
	errNoValue   = errors.New("has no usable value")
	errNoLease   = errors.New("cannot get a lease")
)

// readiness holds the state of the check of one pipeline. The check must agree with
// `hizo pipeline check`, which is too slow to run for all pipelines.
type readiness struct {
	*survey
	query    *gate.Attempt // keeps the read set of one pipeline from slowing down the next
	pipeline *fsm.Pipeline
	expander *grant.FieldExpander
	needs    []gate.Subject // the permissions that a run needs
	failing  string         // a lease role, as VAULT/ROLE, that a run needs and whose last lease failed
	failure  string         // why that lease failed
}

// checkReadiness reports a pipeline whose runs are denied, or get no lease.
func (s *survey) checkReadiness(pipeline string, p *fsm.Pipeline) error {
	r := &readiness{
		survey: s, query: s.Query(), pipeline: p,
		expander: grant.NewFieldExpander(&gate.Run{Pipeline: *p, Name: pipeline}),
	}
	why, err := r.whyDenied()
	if why != "" {
		s.add(hizov1.PipelineNotReady.Failure(pipeline, why, "hizo pipeline check "+pipeline))
	} else if r.failing != "" {
		s.add(hizov1.PipelineNotReady.Failure(pipeline,
			"The last lease of "+r.failing+" could not be issued: "+r.failure, "hizo pipeline show "+pipeline))
	}
	return err
}

// whyDenied returns why the runs of the pipeline are denied, or "". A pipeline that nobody may run
// yet needs no attention.
func (r *readiness) whyDenied() (string, error) {
	const denied = "Every run is denied: "
	p := r.pipeline
	runners := grant.Runners(r.Store, p)
	if len(runners) == 0 {
		return "", nil
	}
	if runners = slices.DeleteFunc(runners, r.isDisabled); len(runners) == 0 {
		return denied + "all its identities are disabled.", nil
	}
	for _, v := range p.Variables {
		err := r.checkVariable(v)
		if errors.Is(err, errNotShared) || errors.Is(err, errNoValue) || errors.Is(err, errNoLease) {
			return fmt.Sprintf("%sthe variable %s %v.", denied, grant.DisplayName(v.Name), err), nil
		} else if err != nil {
			return "", err
		}
	}
	if forbidden, err := r.isForbiddenToAll(runners); err != nil {
		return "", err
	} else if forbidden {
		return denied + "a policy forbids one of its variables.", nil
	}
	if allowed, _ := r.Store.IDAudiences(p.Vault, p.Name); len(allowed.Audiences) > 0 {
		if _, _, err := grant.SigningKey(r.query); err != nil {
			return "Every run with --id-token is denied: " + apierror.From(err).Message + ".", nil
		}
	}
	return "", nil
}

func (s *survey) isDisabled(principal string) bool {
	p, _ := name.ParseGrantee(principal)
	_, enabled, _ := s.Lookup(p) // the error is about tampering, which checkNodes reports
	return !enabled
}

// need adds a permission that a run needs.
func (r *readiness) need(action policy.Action, on policy.Resource) {
	if !slices.ContainsFunc(r.needs, func(t gate.Subject) bool { return t.Resource == on }) {
		r.needs = append(r.needs, gate.Subject{Action: action, Resource: on, Granted: true})
	}
}

// isForbiddenToAll reports whether a policy forbids each of the principals something that a run
// needs.
func (r *readiness) isForbiddenToAll(principals []string) (bool, error) {
	policies, err := r.query.Policies()
	if err != nil {
		return false, err
	}
	for _, principal := range principals {
		p, _ := name.ParseGrantee(principal)
		if p.Kind == name.KindGroup {
			return false, nil // the policy may make an exception for a member, and the members are unknown
		}
		who, _, err := r.Lookup(p)
		if err != nil || !slices.ContainsFunc(r.needs, func(t gate.Subject) bool {
			q, err := r.query.RequestOf(who, r.pipeline.Vault, &t)
			return err == nil && policies.AlwaysForbids(q)
		}) {
			return false, err
		}
	}
	return true, nil
}

// checkVariable returns errNotShared, errNoValue or errNoLease if a variable fails every run.
func (r *readiness) checkVariable(v fsm.PipelineVariable) error {
	if v.Reference == "" {
		r.need(policy.Open, policy.Pipeline(r.pipeline.Vault, r.pipeline.Name))
		if r.isRevoked(v) {
			return errNoValue
		}
	}
	for _, reference := range name.References(v.Reference) {
		if grant.CheckShared(r.query, reference, r.pipeline.Vault) != nil {
			return errNotShared
		}
		if ok, err := r.isUsable(reference); err != nil {
			return err
		} else if !ok {
			return errNoValue
		}
	}
	return nil
}

// isRevoked reports whether a stored encrypted variable was revoked, or its key has expired.
func (r *readiness) isRevoked(v fsm.PipelineVariable) bool {
	encrypted, err := encryptedvar.Parse(string(v.Encrypted))
	if err != nil {
		return false // the variable has no stored encrypted value
	}
	p, id := r.pipeline, encrypted.ID()
	key, ok := p.Key(encrypted.KeyID[:])
	if !ok {
		return true
	}
	// The mark records what had expired before cluster time was set back.
	mark := r.Store.KeyMark(p.Vault, p.Name, key.ID)
	return key.Until != 0 && r.Now >= key.Until || mark.Ended || mark.Latest >= encrypted.Expires*1000 ||
		r.Store.Index(fsm.ObjEncryptedVariableRevocation(p.Vault, p.Name, id[:])) != 0
}

// isUsable reports whether a run can get the lease, upstream or field that a reference names. It
// reads the reference's vault, so call grant.CheckShared first. If a lease role is the cause, the
// error wraps errNoLease.
func (r *readiness) isUsable(reference string) (bool, error) {
	if ref, err := name.ParseLeaseReference(reference); err == nil {
		r.need(policy.Lease, policy.LeaseRole(ref.Vault, ref.Role))
		err := r.checkLeaseRole(ref.Vault, ref.Role)
		return err == nil, err
	}
	if ref, err := name.ParseConnectReference(reference); err == nil {
		u, ok := r.Store.Upstream(ref.Vault, ref.Name)
		r.need(policy.Connect, grant.UpstreamResource(u))
		if ok && u.LeaseRole != "" {
			if err := r.checkLeaseRole(u.Vault, u.LeaseRole); err != nil {
				return false, err
			}
		}
		return ok && (u.Secret == "" || grant.HasValue(r.Store, u.Vault, u.Secret)), nil
	}
	parsed, err := name.ParseGrant(reference)
	if err != nil {
		return false, err
	}
	ref := grant.Reference{Reference: parsed}
	r.need(policy.Inject, policy.Secret(ref.Vault, ref.Path))
	fields, err := r.fieldNames(ref.StoredRef())
	if err != nil || ref.Field != name.AllFields {
		return slices.Contains(fields, ref.Field), err
	}
	empty := make(map[string]secret.Bytes, len(fields))
	for _, field := range fields {
		empty[field] = secret.New(nil)
	}
	_, conflict := r.expander.Expand(ref, empty, &hizov1.InjectResponse{})
	return len(fields) > 0 && conflict == nil, nil
}

// checkLeaseRole returns an error that wraps errNoLease if the cluster's state allows no lease of a
// role. It sets r.failing if the role's last lease failed at the database server, unless
// checkLeases has reported that to the caller.
func (r *readiness) checkLeaseRole(vault, roleName string) error {
	role, _ := r.Store.LeaseRole(vault, roleName)
	if why := r.lastLeaseFailure(role); why != "" && !r.leaseVaults.Has(vault) {
		r.failing, r.failure = vault+"/"+roleName, why
	}
	if why := grant.WhyNoLease(r.Store, vault, roleName); why != "" {
		return fmt.Errorf("%w: %s", errNoLease, why)
	}
	return nil
}

// maxFieldBytes limits the memory of survey.fields.
const maxFieldBytes = 4 << 20

// fieldNames returns the field names of a secret version, or nil if it is missing or deleted.
func (r *readiness) fieldNames(ref fsm.Ref) ([]string, error) {
	if fields, ok := r.fields[ref]; ok {
		return fields, nil
	}
	draft, err := r.Query().OpenDraft(ref)
	if err != nil {
		switch apierror.From(err).Reason {
		case hizov1.ReasonNotFound, hizov1.ReasonDeleted, hizov1.ReasonDestroyed:
			return nil, nil
		}
		return nil, err
	}
	defer draft.Wipe()
	if r.fields == nil || r.fieldBytes > maxFieldBytes {
		r.fields, r.fieldBytes = map[fsm.Ref][]string{}, 0
	}
	r.fields[ref] = draft.Fields()
	for _, field := range r.fields[ref] {
		r.fieldBytes += 128 + len(field)
	}
	return r.fields[ref], nil
}
