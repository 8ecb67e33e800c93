package pipeline

import (
	"context"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// SetUsers grants or revokes the permission of users and groups to run a pipeline with their own login.
func (s *Service) SetUsers(ctx context.Context, req *hizov1.SetUsersRequest) (*hizov1.Pipeline, error) {
	p, err := request.ParsePipeline(req.GetVault(), req.GetName())
	if err != nil {
		return nil, err
	}
	if n := len(req.GetUsers()); n == 0 || n > fsm.MaxPipelineUsers {
		return nil, apierror.Invalid("users", "name one user at least and %d at most", fsm.MaxPipelineUsers)
	}
	var users []name.Principal
	var subjects []gate.Subject
	for _, text := range req.GetUsers() {
		if strings.HasPrefix(text, "workload/") {
			return nil, apierror.Invalid("users", "this takes people: for workloads, call SetIdentities")
		}
		u, err := name.ParseGrantee(text)
		if err != nil {
			return nil, err
		}
		if u.Kind == name.KindNode {
			return nil, apierror.Invalid("users", "this takes user/NAME or group/NAME")
		}
		detail := "may be run by "
		if req.GetRemove() {
			detail = "may no longer be run by "
		}
		t := request.OnPipeline(policy.PipelineGrant, p, detail+u.String())
		if u.Kind == name.KindUser {
			t.About = []string{u.String()}
		}
		users, subjects = append(users, u), append(subjects, t)
	}
	res, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: subjects, Removes: req.GetRemove(),
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			_, exists, err := a.FindPipeline(p)
			if err != nil {
				return nil, err
			}
			if !exists {
				return nil, request.PipelineNotFound(p)
			}
			body := &fsm.PipelineUsersSet{Remove: req.GetRemove()}
			for _, u := range users {
				// Reject an unknown user even when the request removes users. Otherwise a typo
				// would look like a successful revocation.
				if have, ok := a.Store.User(u.Name); u.Kind == name.KindUser && (!ok || have.Disabled && !body.Remove) {
					return nil, apierror.NotFound("%s does not exist, has not enrolled or is disabled: "+
						"check the name, or ask a cluster-wide SecurityEngineer for `hizo user list`", u)
				}
				_, allowed := a.Store.PipelineUser(p.Vault, p.Name, u.String())
				if body.Remove && !allowed {
					if u.Kind == name.KindGroup {
						return nil, apierror.NotFound("%s is not allowed to run %s: see `hizo pipeline show %[2]s`", u, p)
					}
					if slices.ContainsFunc(a.Store.PipelineUsers(p.Vault, p.Name), isGroup) {
						return nil, apierror.NotFound("%s has no permission of their own, and keeps that of a group "+
							"if they are a member: see `hizo pipeline show %s`", u, p)
					}
				}
				grant := fsm.PipelineUser{Vault: p.Vault, Pipeline: p.Name, Principal: u.String()}
				if !body.Remove {
					if grant.MAC, err = a.MAC(grant); err != nil {
						return nil, err
					}
				}
				body.Users = append(body.Users, grant)
			}
			return body, nil
		},
	})
	if err != nil {
		return nil, err
	}
	return loadPipeline(res, p)
}

func isGroup(u fsm.PipelineUser) bool { return strings.HasPrefix(u.Principal, "group/") }
