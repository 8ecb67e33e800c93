package pipeline

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"unicode"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// SetVariables sets and removes variables of a pipeline. Changing a secret reference requires the
// pipeline.grant permission. Adding a variable requires it too, because many environment variables
// can make a program run arbitrary code.
func (s *Service) SetVariables(ctx context.Context, req *hizov1.SetVariablesRequest) (*hizov1.Pipeline, error) {
	p, err := request.ParsePipeline(req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	if err := checkVariables(req); err != nil {
		return nil, err
	}
	req = proto.CloneOf(req)
	for _, v := range req.GetSet() {
		v.Name = grant.StoredName(v.GetName(), v.GetReference())
	}
	for i, n := range req.GetUnset() {
		req.Unset[i] = grant.StoredName(n, n)
	}
	res, err := s.updatePipeline(ctx, pipelineChange{
		request: req, name: p,
		subjects: func(have *fsm.Pipeline) ([]gate.Subject, error) { return variableSubjects(p, have, req), nil },
		removes:  func(*fsm.Pipeline, int64) bool { return len(req.GetSet()) == 0 },
		edit:     func(a *gate.Attempt, next *fsm.Pipeline) error { return s.setVariables(a, next, req) },
	})
	if err != nil {
		return nil, err
	}
	return loadPipeline(res, p)
}

func checkVariables(req *hizov1.SetVariablesRequest) error {
	named := map[string]bool{}
	check := func(n string) error {
		if _, err := name.Variable(n); err != nil && !name.IsAllFields(n) {
			return err
		}
		if named[grant.StoredName(n, n)] {
			return apierror.Invalid(n, "the variable %s is given twice", n)
		}
		named[grant.StoredName(n, n)] = true
		return nil
	}
	if n := len(req.GetSet()) + len(req.GetUnset()); n == 0 || n > fsm.MaxPipelineVariables {
		return apierror.Invalid("set", "name one variable at least and %d at most", fsm.MaxPipelineVariables)
	}
	for _, n := range req.GetUnset() {
		if err := check(n); err != nil {
			return err
		}
	}
	allow := func(n string, reserved bool) error {
		if _, err := name.Variable(n); err != nil {
			return err
		}
		if name.ReservedVariable(n) && !reserved {
			return apierror.Invalid(n,
				"a pipeline can't set %s, which decides what a program runs: use another name, or set it to a reference with --allow-reserved", n)
		}
		return check(n)
	}
	for _, v := range req.GetSet() {
		n := v.GetName()
		if all, _ := name.ParseGrant(v.GetReference()); all.Field == name.AllFields && all.Version <= math.MaxUint32 &&
			(n == name.AllFields || n == "") && v.GetEncrypted() == "" {
			if err := check(v.GetReference()); err != nil {
				return err
			}
			continue
		}
		// A reserved variable, such as PATH, may only be set to a reference. An encrypted value is
		// not allowed, because a PipelineOwner or the job's configuration could supply that value.
		if err := allow(n, req.GetAllowReserved() && v.GetReference() != ""); err != nil {
			return err
		}
		if v.GetReference() != "" && v.GetEncrypted() != "" {
			return apierror.Invalid(n, "the variable %s is a reference or encrypted, not both", n)
		}
		if err := checkReference(n, v.GetReference()); err != nil {
			return err
		}
		if v.GetEncrypted() != "" {
			if _, err := encryptedvar.Parse(v.GetEncrypted()); err != nil {
				return apierror.Invalid(n, "variable %s: %v", n, err)
			}
		}
	}
	return nil
}

// checkReference validates the reference that a variable is set to. The text must be empty, or a
// valid reference in canonical form.
func checkReference(variable, text string) error {
	if text == "" {
		return nil
	}
	if name.IsComposition(text) {
		if len(text) > fsm.MaxName || strings.ContainsFunc(text, unicode.IsControl) {
			return apierror.Invalid(variable, "the text of %s must be one line of at most %d bytes",
				variable, fsm.MaxName)
		}
		_, err := name.ParseComposition(text)
		return err
	}
	if name.IsConnectReference(text) {
		_, err := name.ParseConnectReference(text)
		return err
	}
	if name.IsLeaseReference(text) {
		_, err := name.ParseLeaseReference(text)
		return err
	}
	ref, err := name.ParseReference(text)
	if err != nil {
		return err
	}
	if ref.Version > math.MaxUint32 {
		return apierror.Invalid(variable, "%s: version not found", text)
	}
	return nil
}

// variableSubjects returns the permission to check for each variable in the request: either
// pipeline.set or pipeline.grant.
func variableSubjects(p name.PipelineName, have *fsm.Pipeline, req *hizov1.SetVariablesRequest) []gate.Subject {
	var out []gate.Subject
	for _, v := range req.GetSet() {
		t, is := request.OnPipeline(policy.PipelineSet, p, ""), "is encrypted and comes with the job"
		if v.GetEncrypted() != "" {
			is = "is encrypted"
		}
		old, exists := have.Variable(v.GetName())
		switch {
		case v.GetReference() != "" || old.Reference != "":
			t.Action = policy.PipelineGrant
			if old.Reference != "" && old.Reference != v.GetReference() {
				is += ", no longer " + old.Reference
			}
			if v.GetReference() != "" {
				is = "is " + v.GetReference()
			}
		// The pipeline does not exist. Require only pipeline.set, so that a caller with that
		// permission gets NOT_FOUND instead of a denial.
		case have.Name == "":
		case !exists:
			t.Action = policy.PipelineGrant
			t.Hint = fmt.Sprintf("only the role SecurityEngineer adds a variable: ask for `hizo pipeline env set %s %s=encrypted`, then set its value", p, v.GetName())
		}
		t.Detail = "variable " + grant.DisplayName(v.GetName()) + " " + is
		out = append(out, t)
	}
	for _, n := range req.GetUnset() {
		action, was := policy.PipelineSet, ""
		if old, _ := have.Variable(n); old.Reference != "" {
			action, was = policy.PipelineGrant, ", was "+old.Reference
		}
		out = append(out, request.OnPipeline(action, p, "variable "+grant.DisplayName(n)+" is removed"+was))
	}
	return out
}

// setVariables applies the request to the `next` pipeline. It test-decrypts each new encrypted
// variable, so that mistakes are reported now instead of when the pipeline runs.
func (s *Service) setVariables(attempt *gate.Attempt, next *fsm.Pipeline, req *hizov1.SetVariablesRequest) error {
	for _, n := range req.GetUnset() {
		if _, ok := next.Variable(n); !ok {
			return apierror.NotFound("the pipeline has no variable %s: `hizo pipeline show` lists them",
				grant.DisplayName(n))
		}
	}
	for i, v := range req.GetSet() { // i is also the variable's index in the result of variableSubjects
		if err := checkShared(attempt, next.Vault, v.GetReference()); err != nil {
			return gate.ForSubject(err, i)
		}
		if v.GetEncrypted() == "" {
			continue
		}
		o, err := grant.OpenEncrypted(attempt, next, v.GetName(), v.GetEncrypted())
		if err != nil {
			return gate.ForSubject(err, i)
		}
		o.Value.Wipe()
	}
	next.Variables = slices.DeleteFunc(next.Variables, func(old fsm.PipelineVariable) bool {
		return slices.Contains(req.GetUnset(), old.Name) ||
			slices.ContainsFunc(req.GetSet(), func(v *hizov1.PipelineVariable) bool { return v.GetName() == old.Name })
	})
	encrypted := 0
	for _, v := range req.GetSet() {
		next.Variables = append(next.Variables, fsm.PipelineVariable{
			Name: v.GetName(), Reference: v.GetReference(), Encrypted: []byte(v.GetEncrypted()),
		})
	}
	for _, v := range next.Variables {
		encrypted += len(v.Encrypted)
	}
	switch {
	case len(next.Variables) > fsm.MaxPipelineVariables:
		return apierror.Invalid("set", "a pipeline has at most %d variables: split the job into several pipelines",
			fsm.MaxPipelineVariables)
	case len(grant.References(next)) > fsm.MaxPipelineVariables:
		return apierror.Invalid("set", "the variables of a pipeline have at most %d references in all",
			fsm.MaxPipelineVariables)
	case encrypted > fsm.MaxPipelineEncrypted:
		return apierror.Invalid("set",
			"a pipeline keeps at most %d bytes of encrypted variables: leave them in the job's configuration (NAME=encrypted), or use references", fsm.MaxPipelineEncrypted)
	}
	slices.SortFunc(next.Variables, func(a, b fsm.PipelineVariable) int { return strings.Compare(a.Name, b.Name) })
	return nil
}

// checkShared denies a variable that references another vault, except if that vault shares the
// referenced object with the pipeline's vault.
func checkShared(a *gate.Attempt, vault, text string) error {
	for _, ref := range name.References(text) {
		if name.IsAllFields(ref) && grant.ResourceOf(ref).Vault() != vault {
			return gate.Deny("#* would let another vault choose this pipeline's variables: name each field of %s",
				strings.Split(ref, "#")[0])
		}
		if err := grant.CheckShared(a, ref, vault); err != nil {
			return err
		}
	}
	return nil
}
