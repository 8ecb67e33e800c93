package settings

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cedar-policy/cedar-go"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
)

// Policy is a custom access policy.
type Policy struct {
	Text string `yaml:"text" required:"" file:"" help:"The policy, in Cedar."`
}

func (p *Policy) check(c checker) {
	c.report(cedarError(policy.Validate(c.name, p.Text), p.Text, "principal"), "text")
}

// cedarError makes the error of a Cedar text safe to show. A parser's error can quote the text, so it is
// kept only if the text has a word that suggests Cedar.
func cedarError(err error, text, word string) error {
	if err == nil || !strings.Contains(text, word) {
		return unless(err == nil, `expected Cedar text, or "@FILE"`)
	}
	return errors.New(name.ElideCredentials(strings.ReplaceAll(err.Error(), "\n", "; "), []string{text + "\n"}))
}

func (s *state) readPolicies(ctx context.Context) error {
	list, err := s.cl.Policies().ListPolicies(ctx, &hizov1.ListPoliciesRequest{})
	for _, item := range slices.DeleteFunc(list.GetPolicies(), (*hizov1.Policy).GetShipped) {
		in, err := s.cl.Policies().GetPolicy(ctx, &hizov1.GetPolicyRequest{Name: item.GetName()})
		if err == nil {
			_, err = cedar.NewPolicyListFromBytes("", []byte(in.GetText()))
		}
		if err != nil {
			return fmt.Errorf("policy %s: %w", item.GetName(), err)
		}
		s.Policies[in.GetName()] = &Policy{Text: in.GetText()}
	}
	return err
}

// statements returns the statements of a policy, which may be nil, that have an effect, in canonical form.
func (p *Policy) statements(effect cedar.Effect) (list []string) {
	if p == nil {
		return nil
	}
	all, _ := cedar.NewPolicyListFromBytes("", []byte(p.Text)) // check or readPolicies has parsed it
	for _, s := range all {
		if s.Effect() == effect {
			list = append(list, string(s.MarshalCedar()))
		}
	}
	return list
}

// widenings returns the statements by which policy b allows more than a: added permits and removed forbids.
func widenings(a, b *Policy) []string {
	return append(without(b.statements(cedar.Permit), a.statements(cedar.Permit)),
		without(a.statements(cedar.Forbid), b.statements(cedar.Forbid))...)
}

// interimPolicy has the permit statements that both have, and the forbid statements of either.
func interimPolicy(_ string, old, next *Policy) *Policy {
	strictest := append(intersection(old.statements(cedar.Permit), next.statements(cedar.Permit)),
		union(old.statements(cedar.Forbid), next.statements(cedar.Forbid))...)
	switch {
	case len(widenings(old, next)) == 0:
		return next
	case len(widenings(next, old)) == 0:
		return old
	case len(strictest) == 0:
		return nil
	}
	return &Policy{Text: strings.Join(strictest, "\n")}
}

func (p *Plan) writePolicy(n string, _, next *Policy) {
	if next == nil {
		add(p, "delete policy "+n, p.cl.Policies().DeletePolicy, &hizov1.DeletePolicyRequest{Name: n})
		return
	}
	add(p, "put policy "+n, p.cl.Policies().PutPolicy, &hizov1.PutPolicyRequest{Name: n, Text: next.Text})
}
