package secret

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/internal/auditquery"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Inject returns secret values for a process that the client is about to run. The values are
// encrypted to a key that the client generates for each execution, and are returned only after
// their audit records have committed. Inject returns all requested values or none.
func (s *Service) Inject(ctx context.Context, req *hizov1.InjectRequest) (*hizov1.InjectResponse, error) {
	return s.inject(ctx, req, s.gate.Do)
}

// doFunc authenticates, authorizes, audits and commits a call. For Inject, it checks the caller's
// token. For Start, it performs a login.
type doFunc func(context.Context, *gate.Call) (*gate.Result, error)

func (s *Service) inject(ctx context.Context, req *hizov1.InjectRequest, do doFunc) (*hizov1.InjectResponse, error) {
	if req.GetWhole() != nil {
		return s.injectWhole(ctx, req, do)
	}
	in, err := s.newInjection(req)
	if err != nil {
		return nil, err
	}
	defer in.wipe()
	res, err := do(ctx, &gate.Call{Reason: req.GetExecution(), Prepare: in.prepare, Body: in.body})
	if err != nil {
		return nil, err
	}
	return in.buildResponse(res)
}

// injection holds the state of one Inject call.
type injection struct {
	*Service
	req   *hizov1.InjectRequest
	given []grant.Reference // references in the request
	// sender encrypts values to the client's key. It is expensive to create, so it is set only
	// after authorization.
	sender   *hybrid.Sender
	supplied map[string]struct{} // names of the variables for which the request supplies an encrypted value

	// The following fields are reset each time the call is retried.
	*gate.Run
	refs      []grant.Reference // the request's references, followed by the pipeline's
	encrypted []encryptedVariable
	// leases holds the variables that the client must resolve itself: references to leases or
	// upstreams, and texts with embedded references.
	leases  []fsm.PipelineVariable
	missing []string
	values  []*grant.OpenedValue // plaintext of the encrypted variables

	size int // total size of the values in the response so far, in bytes
}

// encryptedVariable is an encrypted variable to decrypt.
type encryptedVariable struct{ variable, text string }

// newInjection validates the request, as far as that is possible without reading the store.
func (s *Service) newInjection(req *hizov1.InjectRequest) (*injection, error) {
	in := &injection{Service: s, req: req, supplied: make(map[string]struct{}, len(req.GetEncrypted()))}
	switch {
	case len(req.GetRefs()) == 0 && len(req.GetEncrypted()) == 0 && !req.GetPipeline():
		return nil, apierror.Invalid("refs", "name at least one reference, or ask for the pipeline's variables")
	case in.lifetime() > fsm.MaxLifetime:
		return nil, apierror.Invalid("lifetime_seconds", "a lifetime is at most %v", fsm.MaxLifetime)
	case len(req.GetRefs()) > s.limits.Refs:
		return nil, apierror.Invalid("refs", "at most %d references at a time: split the request", s.limits.Refs)
	case len(req.GetEncrypted()) > fsm.MaxPipelineVariables:
		return nil, apierror.Invalid("encrypted", "at most %d encrypted variables at a time: split the request",
			fsm.MaxPipelineVariables)
	}
	if err := s.limits.CheckText("execution", req.GetExecution()); err != nil {
		return nil, err
	}
	for _, ref := range req.GetRefs() {
		r := grant.Reference{Reference: name.Reference{
			Resource: name.Resource{Vault: ref.GetVault(), Path: ref.GetPath()}, Field: ref.GetField(),
			Version: uint64(ref.GetVersion()),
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
	for _, v := range req.GetEncrypted() {
		if _, err := name.Variable(v.GetName()); err != nil {
			return nil, err
		}
		if _, twice := in.supplied[v.GetName()]; twice {
			return nil, apierror.Invalid("encrypted", "the variable %s is given twice", v.GetName())
		}
		if len(v.GetText()) > encryptedvar.MaxText {
			return nil, apierror.Invalid(v.GetName(), "variable %s: %v", v.GetName(), encryptedvar.ErrFormat)
		}
		in.supplied[v.GetName()] = struct{}{}
	}
	return in, nil
}

// prepare determines which values to return, and whether the caller's pipeline grants access to
// them.
func (in *injection) prepare(a *gate.Attempt) error {
	var err error
	if in.Run, err = a.CallerRun(); err != nil {
		return err
	}
	in.refs, in.encrypted, in.leases, in.missing = slices.Clone(in.given), nil, nil, nil
	for _, v := range in.req.GetEncrypted() {
		in.encrypted = append(in.encrypted, encryptedVariable{v.GetName(), v.GetText()})
	}
	if in.req.GetPipeline() && in.Name != "" {
		if err := in.addDeclared(); err != nil {
			return err
		}
	}
	a.Subjects = nil
	for _, ref := range in.refs {
		t := gate.Subject{
			Action: policy.Inject, Resource: policy.Secret(ref.Vault, ref.Path), Name: ref.Resource.String(),
			Detail: "field " + ref.Field,
		}
		if ref.Field == name.AllFields {
			t.Detail = "all fields"
		} else if ref.Variable != "" {
			t.Detail += " for the variable " + ref.Variable
		}
		t.Ref = &ref.Reference
		in.MarkGranted(&t)
		a.Subjects = append(a.Subjects, t)
	}
	for _, v := range in.encrypted {
		a.Subjects = append(a.Subjects, in.encryptedSubject(a, v))
	}
	if len(a.Subjects) == 0 || in.req.GetPipeline() && in.Name == "" {
		a.Subjects = append(a.Subjects, grant.OnOwnPipeline(a, in.Run, auditquery.DetailNoValues))
	}
	return nil
}

// addDeclared adds the variables that the pipeline declares.
func (in *injection) addDeclared() error {
	for _, v := range in.Pipeline.Variables {
		switch {
		case name.IsReference(v.Reference):
			ref, err := name.ParseGrant(v.Reference)
			if err != nil {
				return err
			}
			if ref.Version > math.MaxUint32 {
				return apierror.WithObject(apierror.New(hizov1.ReasonNotFound),
					fmt.Sprintf("version %d of secret %s", ref.Version, ref.Resource))
			}
			in.refs = append(in.refs, grant.Reference{Reference: ref, Variable: v.Name})
		case name.IsComposition(v.Reference):
			c, err := name.ParseComposition(v.Reference)
			if err != nil {
				return err
			}
			for _, p := range c.Parts {
				if p.Ref != nil {
					in.refs = append(in.refs, grant.Reference{Reference: *p.Ref, Variable: v.Name, Part: true})
				}
			}
			in.leases = append(in.leases, v)
		case v.Reference != "":
			in.leases = append(in.leases, v)
		case len(v.Encrypted) > 0:
			// Use the stored value. If the request tries to override it, encryptedSubject denies
			// the request.
			if _, given := in.supplied[v.Name]; !given {
				in.encrypted = append(in.encrypted, encryptedVariable{v.Name, string(v.Encrypted)})
			}
		default:
			if _, given := in.supplied[v.Name]; !given {
				in.missing = append(in.missing, v.Name)
			}
		}
	}
	return nil
}

// encryptedSubject returns the permission to check for one encrypted variable. The audit record
// identifies the value by its ID and digest.
func (in *injection) encryptedSubject(a *gate.Attempt, v encryptedVariable) gate.Subject {
	t := grant.OnOwnPipeline(a, in.Run, auditquery.EncryptedVariableDetail(v.variable, v.text))
	if in.Name == "" {
		return t
	}
	_, given := in.supplied[v.variable]
	d, ok := in.Pipeline.Variable(v.variable)
	switch {
	case !ok:
		t.Hint = fmt.Sprintf("the pipeline declares no variable %s: ask a SecurityEngineer for `hizo pipeline env set %s %s=encrypted`", v.variable, t.Name, v.variable)
	case d.Reference != "":
		t.Hint = fmt.Sprintf("the pipeline declares the variable %s as a reference, not as encrypted", v.variable)
	case given && len(d.Encrypted) > 0:
		t.Hint = fmt.Sprintf("the pipeline itself keeps the value of the variable %s: take the variable out of the job's configuration", v.variable)
	}
	t.Granted = t.Hint == ""
	return t
}

// body builds the command to commit. It decrypts the encrypted variables first, so that a value
// that cannot be decrypted is never audited as delivered.
func (in *injection) body(a *gate.Attempt) (fsm.Body, error) {
	in.wipe() // wipe the values of an earlier attempt
	if in.sender == nil {
		var err error
		if in.sender, err = inject.NewSender(in.req.GetExecutionKey()); err != nil {
			return nil, err
		}
	}
	reads := make([]fsm.Ref, len(in.refs))
	for i, ref := range in.refs {
		if in.lifetime() > 0 && ref.Version != 0 {
			return nil, apierror.Invalid("lifetime_seconds",
				"only the current version can have a lifetime, and %s names a version", ref.Reference)
		}
		reads[i] = ref.StoredRef()
	}
	if len(in.encrypted)+len(reads) == 0 {
		return nil, nil
	}
	if err := in.checkSize(a.Store, reads); err != nil {
		return nil, err
	}
	body := fsm.Injection{Vault: in.Pipeline.Vault, Pipeline: in.Pipeline.Name, Refs: reads, Scan: in.req.GetScan()}
	for i, v := range in.encrypted {
		o, err := grant.OpenEncrypted(a, &in.Pipeline, v.variable, v.text)
		if err != nil {
			return nil, gate.ForSubject(err, len(in.refs)+i)
		}
		in.values = append(in.values, o)
		body.EncryptedVariables = append(body.EncryptedVariables, o.ID())
	}
	d := fsm.Delivery{Injection: body, Lifetime: in.lifetime().Milliseconds(), Consumer: in.req.GetConsumer()}
	if d.Lifetime > 0 {
		d.Requester = a.Requester()
	}
	return grant.ReleaseBody(a.Store, d), nil
}

// lifetime returns how long the caller will use the values, or 0 if that is unknown.
func (in *injection) lifetime() time.Duration {
	return time.Duration(in.req.GetLifetimeSeconds()) * time.Second
}

func (in *injection) wipe() {
	for _, o := range in.values {
		o.Value.Wipe()
	}
	in.values = nil
}

// buildResponse encrypts the values from the committed call to the client's per-execution key, and
// returns them in a response.
func (in *injection) buildResponse(res *gate.Result) (*hizov1.InjectResponse, error) {
	out := &hizov1.InjectResponse{
		ClusterId: inject.ClusterText(res.Cluster.ID), Principal: res.Caller.Name, Missing: in.missing,
		ResponseKey: in.sender.EncryptedKey(),
	}
	if in.lifetime() > 0 {
		out.UntilUnix = time.UnixMilli(res.Time).Add(in.lifetime()).Unix()
	}
	if in.Name != "" {
		out.OfflineSeconds = in.Pipeline.Offline
	}
	if in.Name != "" && (in.req.GetPipeline() || len(in.supplied) > 0) {
		out.Pipeline = in.Name
	}
	given, declared, err := in.releasedRefs(res, out)
	if err != nil {
		return nil, err
	}
	out.Values = given
	for i, o := range in.values {
		v := &hizov1.InjectResponse_Variable{
			Name: in.encrypted[i].variable, Source: fmt.Sprintf("sha256:%x", o.Encrypted.Digest()),
			AuditSequence: res.AuditSequence(len(in.refs) + i),
		}
		if err := in.sealVariable(out, v, o.Value); err != nil {
			return nil, err
		}
		if _, ok := in.supplied[v.Name]; ok {
			out.Variables = append(out.Variables, v)
		} else {
			declared = append(declared, v)
		}
	}
	for _, v := range in.leases {
		declared = append(declared, &hizov1.InjectResponse_Variable{Name: v.Name, Source: v.Reference})
	}
	slices.SortFunc(declared, func(a, b *hizov1.InjectResponse_Variable) int {
		return strings.Compare(a.Name, b.Name)
	})
	out.Variables = append(out.Variables, declared...)
	return out, nil
}

// releasedRefs encrypts the referenced secret values to the client's key. It returns the values
// that the request named as `given`, and the pipeline's variables as `declared`.
func (in *injection) releasedRefs(
	res *gate.Result, out *hizov1.InjectResponse,
) (given []*hizov1.InjectResponse_Value, declared []*hizov1.InjectResponse_Variable, err error) {
	if len(in.refs) == 0 {
		return nil, nil, nil
	}
	data, err := res.Released(len(in.refs))
	if err != nil {
		return nil, nil, err
	}
	expander := grant.NewFieldExpander(in.Run)
	decrypted := make(map[fsm.Ref]map[string]secret.Bytes, len(data))
	defer func() {
		for _, value := range decrypted {
			envelope.WipeValue(value)
		}
	}()
	for i, d := range data {
		value, ok := decrypted[d.Ref]
		if !ok {
			if value, err = res.Decrypt(d); err != nil {
				return nil, nil, err
			}
			decrypted[d.Ref] = value
		}
		ref, sequence := in.refs[i], res.AuditSequence(i)
		if ref.Field == name.AllFields {
			fields, err := expander.Expand(ref, value, out)
			if err != nil {
				return nil, nil, err
			}
			for _, f := range fields {
				v := &hizov1.InjectResponse_Variable{
					Name: f.Variable, Source: f.String(), Version: d.Ref.Version, AuditSequence: sequence,
				}
				if err := in.sealVariable(out, v, value[f.Field]); err != nil {
					return nil, nil, err
				}
				declared = append(declared, v)
			}
			continue
		}
		b, ok := value[ref.Field]
		if !ok {
			return nil, nil, request.FieldNotFound(ref.Resource.String(), ref.Field)
		}
		if ref.Variable != "" && !ref.Part {
			v := &hizov1.InjectResponse_Variable{
				Name: ref.Variable, Source: ref.String(), Version: d.Ref.Version, AuditSequence: sequence,
			}
			if err := in.sealVariable(out, v, b); err != nil {
				return nil, nil, err
			}
			declared = append(declared, v)
			continue
		}
		if err := in.countBytes(b); err != nil {
			return nil, nil, err
		}
		sealed := inject.SealValue(in.sender, inject.Target{
			Cluster: out.ClusterId, Principal: out.Principal,
			Vault: d.Ref.Vault, Path: d.Ref.Path, Field: ref.Field, Version: d.Ref.Version,
		}, b)
		given = append(given, &hizov1.InjectResponse_Value{
			Version: d.Ref.Version, Sealed: sealed, AuditSequence: sequence,
		})
	}
	return given, declared, nil
}

func (in *injection) sealVariable(
	out *hizov1.InjectResponse, v *hizov1.InjectResponse_Variable, value secret.Bytes,
) error {
	if err := in.countBytes(value); err != nil {
		return err
	}
	v.Sealed = inject.SealVariable(in.sender, inject.VariableTarget{
		Cluster: out.GetClusterId(), Principal: out.GetPrincipal(), Pipeline: out.GetPipeline(),
		Variable: v.GetName(), Source: v.GetSource(), Version: v.GetVersion(),
	}, value)
	return nil
}

// countBytes adds a value's length to the running size of the response. It returns an error as soon
// as the limit is exceeded, so that an oversized response is never built in memory.
func (in *injection) countBytes(value secret.Bytes) error {
	if in.size += len(value.Reveal()); in.size > in.limits.MaxResponseSize() {
		return apierror.Newf(hizov1.ReasonTooLarge,
			"the values of one run have at most %d bytes: store large data elsewhere and its key here",
			in.limits.MaxResponseSize())
	}
	return nil
}

// checkSize limits the total size of the secrets that a pipeline references, because every node
// must read them. The limit is limits.Refs times limits.Value, the same as for a request without a
// pipeline.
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
		v, _ := store.Version(ref)
		size += int(v.Size)
	}
	if size > most {
		return apierror.Newf(hizov1.ReasonTooLarge,
			"the secrets of one run have at most %d bytes with all their fields: move large fields to other secrets",
			most)
	}
	return nil
}
