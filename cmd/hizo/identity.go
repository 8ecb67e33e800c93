package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type identityCmd struct {
	Show identityShowCmd `cmd:"" help:"Show the roles, logins, certificates and consumers of a person or workload."`
	Stop identityStopCmd `cmd:"" help:"Disable a person or workload, revoke its leases, and rotate the values that it got without grace."`
}

type identityShowCmd struct {
	Principal string `arg:"" help:"user/NAME or workload/NAME."`
}

func (c *identityShowCmd) Run(s *session, cl *client.Client) error {
	r, err := cl.Identities().Show(s.ctx, &hizov1.ShowIdentityRequest{Principal: c.Principal})
	if err != nil {
		return err
	}
	t := table{rows: [][]string{
		{"identity", r.GetIdentity().GetPrincipal()},
		{"disabled", yesNo(r.GetIdentity().GetDisabled())},
		{"roles", orDash(strings.Join(r.GetIdentity().GetRoles(), ", "))},
		{"pipelines", orDash(strings.Join(r.Pipelines, ", "))},
		{"named in policies", orDash(strings.Join(r.Policies, ", "))},
		{"last login", clock(r.LastLoginUnix)},
	}}
	for _, held := range r.Credentials {
		t.add(held.Kind, "until "+clock(held.ExpiresUnix)+", "+held.Detail)
	}
	for _, use := range r.Consumers {
		t.add("consumer", use.Id+" uses "+versioned(use.Secret, use.Version))
	}
	if r.More {
		s.note("warning: there are more than the list holds")
	}
	return s.show(r, t)
}

type identityStopCmd struct {
	Principal string       `arg:"" help:"user/NAME or workload/NAME."`
	Reason    string       `placeholder:"TEXT" help:"Why, for the audit log."`
	Since     moment       `placeholder:"T" help:"Rotate only what it got from this time on, such as 7d (default: everything)."`
	Keep      []secretName `placeholder:"VAULT/PATH" help:"Do not rotate these secrets."`
}

// Run disables the principal before it asks what the principal got. Only then is that list final.
func (c *identityStopCmd) Run(s *session, cl *client.Client) error {
	stopped, err := cl.Identities().Stop(s.ctx, &hizov1.StopIdentityRequest{Principal: c.Principal, Reason: c.Reason})
	if err != nil {
		return err
	}
	principal := stopped.GetPrincipal()
	s.note("%s is disabled, and its logins and leases are revoked", principal)
	rotate, left, err := c.values(s, cl, principal)
	if err != nil {
		return fmt.Errorf("%s is disabled, but its values are not rotated: run the command again: %w", principal, err)
	}
	for some := range slices.Chunk(rotate, hizov1.MaxStopRotations) {
		if _, err := cl.Identities().Stop(s.ctx, &hizov1.StopIdentityRequest{Principal: principal, Reason: c.Reason, Rotate: some}); err != nil {
			return fmt.Errorf("%s is disabled, but some rotations may not have begun: run the command again: %w", principal, err)
		}
		s.note("rotating without grace: %s", strings.Join(some, ", "))
	}
	for _, line := range left {
		s.note("left to do: %s", printable(line))
	}
	if user, ok := strings.CutPrefix(principal, "user/"); ok {
		s.note("what %s made for others still works: `hizo user disable %s` lists and ends it", user, user)
	}
	s.note("`hizo audit what %s --valid` shows what has not ended yet", principal)
	if err := s.showIdentity(stopped, nil); err != nil || len(left) == 0 {
		return err
	}
	return &exitError{exitRefused}
}

// values returns the secrets to rotate, and a line for each value that the cluster can't end.
func (c *identityStopCmd) values(s *session, cl *client.Client, principal string) (rotate, left []string, err error) {
	question := &hizov1.WhatRequest{Principal: principal, SinceUnixMs: int64(c.Since)}
	for {
		page, err := cl.Audit().What(s.ctx, question)
		if err != nil {
			return nil, nil, err
		}
		for _, v := range page.Values {
			switch resource := v.GetLast().GetResource(); {
			case slices.ContainsFunc(c.Keep, func(keep secretName) bool { return keep.String() == resource }):
			case v.EndsByRotation():
				rotate = append(rotate, resource)
			case v.Remedy == "replace":
				left = append(left, fmt.Sprintf("change %s where it is checked (%s)", resource, v.Why))
			}
		}
		if question.Before, question.Continuation = page.NextBefore, page.Continuation; question.Before == 0 {
			if page.Gap != nil {
				left = append(left, leftInArchive(page.Gap))
			}
			slices.Sort(rotate)
			slices.Sort(left)
			return slices.Compact(rotate), slices.Compact(left), nil
		}
	}
}
