package api

import (
	"context"
	"crypto/sha256"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/seal"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Inject releases values, encrypted to the key of one execution, after their records have committed. It releases all values of a
// request or none.
func (s *secretService) Inject(ctx context.Context, req *hizov1.InjectRequest) (*hizov1.InjectResponse, error) {
	if req.GetWhole() != nil {
		return s.injectWhole(ctx, req)
	}
	in, err := s.injection(req)
	if err != nil {
		return nil, err
	}
	defer in.wipe()
	answer, err := s.gate.Do(ctx, &gate.Call{Reason: req.GetExecution(), Prepare: in.prepare, Body: in.body})
	if err != nil {
		return nil, err
	}
	return in.answer(answer)
}

// injection is one call of Inject.
type injection struct {
	*secretService
	req     *hizov1.InjectRequest
	given   []reference         // of the request
	checked func() error        // checks the execution key once, and only for callers who may have values
	sealed  map[string]struct{} // variables whose sealed values are in the request

	// Of one round.
	*gate.Run
	refs    []reference // those of the request, then those of the pipeline
	seals   []sealedVariable
	leases  []fsm.PipelineVariable // and upstreams and composed variables: the client makes their values
	missing []string
	values  []*opened // of seals

	// Of the answer.
	expanded map[string]name.Resource // the secret of each variable that a reference with #* has given
	size     int                      // bytes of the values so far
}

// reference is one value that is injected: for a variable of the pipeline, or for a reference in the request.
type reference struct {
	name.Reference
	variable string
	part     bool // of a composed variable; its value follows those of the request in the answer
}

func (r reference) read() fsm.Ref {
	return fsm.Ref{Vault: r.Vault, Path: r.Path, Version: uint32(r.Version)}
}

// sealedVariable is a sealed value that is opened.
type sealedVariable struct{ variable, text string }

// injection checks everything of a request that does not depend on the state.
func (s *secretService) injection(req *hizov1.InjectRequest) (*injection, error) {
	in := &injection{secretService: s, req: req, sealed: make(map[string]struct{}, len(req.GetSealed()))}
	switch {
	case len(req.GetRefs()) == 0 && len(req.GetSealed()) == 0 && !req.GetPipeline():
		return nil, apierror.Invalid("refs", "name at least one reference, or ask for the pipeline's variables")
	case in.lifetime() > fsm.MaxLifetime:
		return nil, apierror.Invalid("lifetime_seconds", "a lifetime is at most %v", fsm.MaxLifetime)
	case len(req.GetRefs()) > s.limits.Refs:
		return nil, apierror.Invalid("refs", "at most %d references at a time: split the request", s.limits.Refs)
	case len(req.GetSealed()) > fsm.MaxPipelineVariables:
		return nil, apierror.Invalid("sealed", "at most %d sealed values at a time: split the request", fsm.MaxPipelineVariables)
	}
	if err := s.limits.text("execution", req.GetExecution()); err != nil {
		return nil, err
	}
	for _, ref := range req.GetRefs() {
		r := reference{Reference: name.Reference{
			Resource: name.Resource{Vault: ref.GetVault(), Path: ref.GetPath()}, Field: ref.GetField(), Version: uint64(ref.GetVersion()),
		}}
		if _, err := name.Vault(r.Vault); err != nil {
			return nil, err
		}
		if _, err := name.Path(r.Path); err != nil {
			return nil, err
		}
		if _, err := name.Field(r.Field); err != nil {
			return nil, err
		}
		in.given = append(in.given, r)
	}
	for _, v := range req.GetSealed() {
		if _, err := name.Variable(v.GetName()); err != nil {
			return nil, err
		}
		if _, twice := in.sealed[v.GetName()]; twice {
			return nil, apierror.Invalid("sealed", "the variable %s is given twice", v.GetName())
		}
		if len(v.GetText()) > seal.MaxText {
			return nil, apierror.Invalid(v.GetName(), "variable %s: %v", v.GetName(), seal.ErrFormat)
		}
		in.sealed[v.GetName()] = struct{}{}
	}
	in.checked = sync.OnceValue(func() error { return hybrid.CheckPublic(req.GetExecutionKey()) })
	return in, nil
}

// prepare finds out what is to be released, and whether the caller's pipeline grants it.
func (in *injection) prepare(r *gate.Round) error {
	var err error
	if in.Run, err = r.CallerRun(); err != nil {
		return err
	}
	in.refs, in.seals, in.leases, in.missing = slices.Clone(in.given), nil, nil, nil
	for _, v := range in.req.GetSealed() {
		in.seals = append(in.seals, sealedVariable{v.GetName(), v.GetText()})
	}
	if in.req.GetPipeline() && in.Name != "" {
		if err := in.declared(); err != nil {
			return err
		}
	}
	r.Subjects = nil
	for _, ref := range in.refs {
		t := gate.Subject{Action: policy.Inject, Resource: policy.Secret(ref.Vault, ref.Path), Name: ref.Resource.String(), Detail: "field " + ref.Field}
		if ref.Field == name.AllFields {
			t.Detail = "all fields"
		} else if ref.variable != "" {
			t.Detail += " for the variable " + ref.variable
		}
		t.Ref = &ref.Reference
		in.Mark(&t)
		r.Subjects = append(r.Subjects, t)
	}
	for _, v := range in.seals {
		r.Subjects = append(r.Subjects, in.opening(r, v))
	}
	if len(r.Subjects) == 0 || in.req.GetPipeline() && in.Name == "" {
		r.Subjects = append(r.Subjects, onOwn(r, in.Run, detailNoValues))
	}
	return nil
}

// declared adds the variables that the pipeline declares.
func (in *injection) declared() error {
	for _, v := range in.Pipeline.Variables {
		switch {
		case name.IsReference(v.Reference):
			ref, err := name.ParseGrant(v.Reference)
			if err != nil {
				return err
			}
			if ref.Version > math.MaxUint32 {
				return apierror.New(hizov1.ReasonNotFound)
			}
			in.refs = append(in.refs, reference{Reference: ref, variable: v.Name})
		case name.IsComposition(v.Reference):
			c, err := name.ParseComposition(v.Reference)
			if err != nil {
				return err
			}
			for _, p := range c.Parts {
				if p.Ref != nil {
					in.refs = append(in.refs, reference{Reference: *p.Ref, variable: v.Name, part: true})
				}
			}
			in.leases = append(in.leases, v)
		case v.Reference != "":
			in.leases = append(in.leases, v)
		case len(v.SealedValue) > 0:
			if _, given := in.sealed[v.Name]; !given { // opening refuses the value of the request
				in.seals = append(in.seals, sealedVariable{v.Name, string(v.SealedValue)})
			}
		default:
			if _, given := in.sealed[v.Name]; !given {
				in.missing = append(in.missing, v.Name)
			}
		}
	}
	return nil
}

// onOwn is the action "open" on the pipeline that the caller runs.
func onOwn(r *gate.Round, run *gate.Run, detail string) gate.Subject {
	if run.Name == "" {
		t := gate.OnIdentity(policy.Open, r.Caller.Principal)
		t.Detail = detail
		run.Mark(&t)
		return t
	}
	return gate.Subject{Action: policy.Open, Resource: policy.Pipeline(run.Pipeline.Vault, run.Pipeline.Name), Name: run.Name, Detail: detail, Granted: true}
}

// opening is the subject for one sealed value. The digest in the audit record tells which value it was.
func (in *injection) opening(r *gate.Round, v sealedVariable) gate.Subject {
	digest := sha256.Sum256([]byte(v.text))
	t := onOwn(r, in.Run, "variable "+v.variable+" "+sealSource(digest[:]))
	if in.Name == "" {
		return t
	}
	_, given := in.sealed[v.variable]
	d, ok := in.Pipeline.Variable(v.variable)
	switch {
	case !ok:
		t.Hint = fmt.Sprintf("the pipeline declares no variable %s: ask a SecurityEngineer for `hizo pipeline env set %s %s=sealed`", v.variable, t.Name, v.variable)
	case d.Reference != "":
		t.Hint = fmt.Sprintf("the pipeline declares the variable %s as a reference, not as sealed", v.variable)
	case given && len(d.SealedValue) > 0:
		t.Hint = fmt.Sprintf("the pipeline itself keeps the value of the variable %s: take the variable out of the job's configuration", v.variable)
	}
	t.Granted = t.Hint == ""
	return t
}

// body opens the sealed values. It has to be done before the record, which otherwise would show the release of a value that does
// not open.
func (in *injection) body(r *gate.Round) (fsm.Body, error) {
	in.wipe() // the values of an earlier round
	if err := in.checked(); err != nil {
		return nil, err
	}
	reads := make([]fsm.Ref, len(in.refs))
	for i, ref := range in.refs {
		if in.lifetime() > 0 && ref.Version != 0 {
			return nil, apierror.Invalid("lifetime_seconds", "only the current version can have an end date, and %s names a version", ref.Reference)
		}
		reads[i] = ref.read()
	}
	if len(in.seals)+len(reads) == 0 {
		return nil, nil
	}
	if err := in.checkSize(r.Store, reads); err != nil {
		return nil, err
	}
	body := fsm.Injection{Vault: in.Pipeline.Vault, Pipeline: in.Pipeline.Name, Refs: reads}
	for i, v := range in.seals {
		o, err := openSealed(r, &in.Pipeline, v.variable, v.text)
		if err != nil {
			return nil, gate.ForSubject(err, len(in.refs)+i)
		}
		in.values = append(in.values, o)
		body.SealedValues = append(body.SealedValues, o.digest)
	}
	return releaseBody(r.Store, fsm.Delivery{Injection: body, Lifetime: in.lifetime().Milliseconds(), Consumer: in.req.GetConsumer()}), nil
}

// lifetime is the time from the release to its end date; 0: there is none.
func (in *injection) lifetime() time.Duration {
	return time.Duration(in.req.GetLifetimeSeconds()) * time.Second
}

func (in *injection) wipe() {
	for _, o := range in.values {
		o.value.Wipe()
	}
	in.values = nil
}

// answer encrypts what Apply has released to the key of the execution.
func (in *injection) answer(a *gate.Answer) (*hizov1.InjectResponse, error) {
	out := &hizov1.InjectResponse{ClusterId: inject.ClusterText(a.Cluster.ID), Principal: a.Caller.Name, Missing: in.missing}
	if in.lifetime() > 0 {
		out.UntilUnix = time.UnixMilli(a.Time).Add(in.lifetime()).Unix()
	}
	if in.Name != "" {
		out.OfflineSeconds = in.Pipeline.Offline
	}
	if in.Name != "" && (in.req.GetPipeline() || len(in.sealed) > 0) {
		out.Pipeline = in.Name
	}
	given, declared, err := in.releasedRefs(a, out)
	if err != nil {
		return nil, err
	}
	out.Values = given
	for i, o := range in.values {
		v := &hizov1.InjectResponse_Variable{
			Name: in.seals[i].variable, Source: sealSource(o.digest), AuditSequence: a.Audit + uint64(len(in.refs)+i),
		}
		if err := in.sealVariable(out, v, o.value); err != nil {
			return nil, err
		}
		if _, ok := in.sealed[v.Name]; ok {
			out.Variables = append(out.Variables, v)
		} else {
			declared = append(declared, v)
		}
	}
	for _, v := range in.leases {
		declared = append(declared, &hizov1.InjectResponse_Variable{Name: v.Name, Source: v.Reference})
	}
	slices.SortFunc(declared, func(a, b *hizov1.InjectResponse_Variable) int {
		if a.Name < b.Name {
			return -1
		}
		return 1 // names differ
	})
	out.Variables = append(out.Variables, declared...)
	return out, nil
}

// releasedRefs encrypts the values of references: those of the request, and those of the pipeline.
func (in *injection) releasedRefs(a *gate.Answer, out *hizov1.InjectResponse) (given []*hizov1.InjectResponse_Value, declared []*hizov1.InjectResponse_Variable, err error) {
	if len(in.refs) == 0 {
		return nil, nil, nil
	}
	data, err := a.Released(len(in.refs))
	if err != nil {
		return nil, nil, err
	}
	in.expanded = map[string]name.Resource{}
	decrypted := make(map[fsm.Ref]map[string]secret.Bytes, len(data))
	defer func() {
		for _, value := range decrypted {
			envelope.WipeValue(value)
		}
	}()
	for i, d := range data {
		value, ok := decrypted[d.Ref]
		if !ok {
			if value, err = a.Decrypt(d); err != nil {
				return nil, nil, err
			}
			decrypted[d.Ref] = value
		}
		ref, sequence := in.refs[i], a.Audit+uint64(i)
		if ref.Field == name.AllFields {
			fields, err := in.expand(ref, value, out)
			if err != nil {
				return nil, nil, err
			}
			for _, f := range fields {
				v := &hizov1.InjectResponse_Variable{Name: f.variable, Source: f.String(), Version: d.Ref.Version, AuditSequence: sequence}
				if err := in.sealVariable(out, v, value[f.Field]); err != nil {
					return nil, nil, err
				}
				declared = append(declared, v)
			}
			continue
		}
		b, ok := value[ref.Field]
		if !ok {
			return nil, nil, noField(ref.Resource.String(), ref.Field)
		}
		if ref.variable != "" && !ref.part {
			v := &hizov1.InjectResponse_Variable{Name: ref.variable, Source: ref.String(), Version: d.Ref.Version, AuditSequence: sequence}
			if err := in.sealVariable(out, v, b); err != nil {
				return nil, nil, err
			}
			declared = append(declared, v)
			continue
		}
		if err := in.count(b); err != nil {
			return nil, nil, err
		}
		sealed, err := inject.SealValue(in.req.GetExecutionKey(), inject.Target{
			Cluster: out.ClusterId, Principal: out.Principal,
			Vault: d.Ref.Vault, Path: d.Ref.Path, Field: ref.Field, Version: d.Ref.Version,
		}, b)
		if err != nil {
			return nil, nil, err
		}
		given = append(given, &hizov1.InjectResponse_Value{Version: d.Ref.Version, Sealed: sealed, AuditSequence: sequence})
	}
	return given, declared, nil
}

func (in *injection) sealVariable(out *hizov1.InjectResponse, v *hizov1.InjectResponse_Variable, value secret.Bytes) (err error) {
	if err := in.count(value); err != nil {
		return err
	}
	v.Sealed, err = inject.SealVariable(in.req.GetExecutionKey(), inject.VariableTarget{
		Cluster: out.GetClusterId(), Principal: out.GetPrincipal(), Pipeline: out.GetPipeline(),
		Variable: v.GetName(), Source: v.GetSource(), Version: v.GetVersion(),
	}, value)
	return err
}

// count stops an answer that can't be sent, before it takes much memory.
func (in *injection) count(value secret.Bytes) error {
	if in.size += len(value.Reveal()); in.size > in.limits.answer() {
		return apierror.Newf(hizov1.ReasonTooLarge, "the values of one run have at most %d bytes: store large data elsewhere and its key here", in.limits.answer())
	}
	return nil
}

// checkSize bounds what every node has to read for a large pipeline: as much as the largest request without one.
func (in *injection) checkSize(store *fsm.Store, reads []fsm.Ref) error {
	if len(reads) <= in.limits.Refs {
		return nil
	}
	size, most, seen := 0, in.limits.Refs*in.limits.Value, map[fsm.Ref]bool{}
	for _, ref := range reads {
		if seen[ref] {
			continue
		}
		seen[ref] = true
		for _, v := range store.Versions(ref.Vault, ref.Path) {
			if v.Number == ref.Version || ref.Version == 0 && v.Stage == fsm.StageCurrent {
				size += int(v.Size)
			}
		}
	}
	if size > most {
		return apierror.Newf(hizov1.ReasonTooLarge, "the secrets of one run have at most %d bytes with all their fields: move large fields to other secrets", most)
	}
	return nil
}
