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
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/sealedvalue"
	"github.com/hizo/hizo/fsm"
)

// SetVariables sets and removes variables of a pipeline. Adding a variable name requires the
// pipeline.grant permission, because many environment variables make an interpreter or tool run
// other code, and no denylist is complete. Setting, replacing or removing a secret reference
// requires that permission too.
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
		// A reserved variable cannot be a sealed value, because a PipelineOwner or the job's
		// configuration would then control it.
		if err := allow(n, req.GetAllowReserved() && v.GetReference() != ""); err != nil {
			return err
		}
		if v.GetReference() != "" && v.GetEncrypted() != "" {
			return apierror.Invalid(n, "the variable %s is a reference or sealed, not both", n)
		}
		if err := checkReference(n, v.GetReference()); err != nil {
			return err
		}
		if v.GetEncrypted() != "" {
			if _, err := sealedvalue.Parse(v.GetEncrypted()); err != nil {
				return apierror.Invalid(n, "variable %s: %v", n, err)
			}
		}
	}
	return nil
}

// checkReference accepts the kinds of references that a run can receive, in canonical form.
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
		return apierror.Invalid(variable, "%s: there is no such version", text)
	}
	return nil
}

// variableSubjects returns one subject per variable, with the action pipeline.set or
// pipeline.grant.
func variableSubjects(p name.PipelineName, have *fsm.Pipeline, req *hizov1.SetVariablesRequest) []gate.Subject {
	var out []gate.Subject
	for _, v := range req.GetSet() {
		t, is := request.OnPipeline(policy.PipelineSet, p, ""), "is sealed and comes with the job"
		if v.GetEncrypted() != "" {
			is = "is sealed"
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
		case have.Name == "": // no such pipeline; callers with pipeline.set get NOT_FOUND
		case !exists:
			t.Action = policy.PipelineGrant
			t.Hint = fmt.Sprintf("only the role SecurityEngineer adds a variable: ask for `hizo pipeline env set %s %s=sealed`, then set its value", p, v.GetName())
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

// setVariables applies the request to the updated pipeline, next. It decrypts each new sealed value
// as a run would, so that mistakes are reported immediately.
func (s *Service) setVariables(attempt *gate.Attempt, next *fsm.Pipeline, req *hizov1.SetVariablesRequest) error {
	for _, n := range req.GetUnset() {
		if _, ok := next.Variable(n); !ok {
			return apierror.NotFound("the pipeline has no variable %s: `hizo pipeline show` lists them",
				grant.DisplayName(n))
		}
	}
	for i, v := range req.GetSet() { // i is also the index of the subject
		if v.GetEncrypted() == "" {
			continue
		}
		o, err := grant.OpenSealed(attempt, next, v.GetName(), v.GetEncrypted())
		if err != nil {
			return gate.ForSubject(err, i)
		}
		o.Value.Wipe()
	}
	next.Variables = slices.DeleteFunc(next.Variables, func(old fsm.PipelineVariable) bool {
		return slices.Contains(req.GetUnset(), old.Name) ||
			slices.ContainsFunc(req.GetSet(), func(v *hizov1.PipelineVariable) bool { return v.GetName() == old.Name })
	})
	sealed := 0
	for _, v := range req.GetSet() {
		next.Variables = append(next.Variables, fsm.PipelineVariable{
			Name: v.GetName(), Reference: v.GetReference(), SealedValue: []byte(v.GetEncrypted()),
		})
	}
	for _, v := range next.Variables {
		sealed += len(v.SealedValue)
	}
	switch {
	case len(next.Variables) > fsm.MaxPipelineVariables:
		return apierror.Invalid("set", "a pipeline has at most %d variables: split the job into several pipelines",
			fsm.MaxPipelineVariables)
	case len(grant.References(next)) > fsm.MaxPipelineVariables:
		return apierror.Invalid("set", "the variables of a pipeline have at most %d references in all",
			fsm.MaxPipelineVariables)
	case sealed > fsm.MaxPipelineSealed:
		return apierror.Invalid("set",
			"a pipeline keeps at most %d bytes of encrypted variables: leave them in the job's configuration (NAME=sealed), or use references", fsm.MaxPipelineSealed)
	}
	slices.SortFunc(next.Variables, func(a, b fsm.PipelineVariable) int { return strings.Compare(a.Name, b.Name) })
	return nil
}
