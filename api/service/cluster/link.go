package cluster

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/account"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/fsm"
)

// createFirstLink stores a one-time link for the first SecurityEngineer, and returns the link's
// code. On failure it returns "" instead of an error, because Init must still return the key
// holders' shares.
func (s *Service) createFirstLink(ctx context.Context) string {
	code := auth.NewToken(auth.LinkCode)
	hash := code.Hash()
	err := s.gate.Ceremony(ctx, func(a *gate.Attempt) (fsm.Body, []fsm.Audit, error) {
		link, err := account.SignLink(a, fsm.Link{
			Hash: hash[:], Uses: fsm.LinkPasskey | fsm.LinkAccount, By: "cluster init",
		})
		return link, []fsm.Audit{
			{
				Action: string(policy.LinkCreate), Resource: "cluster",
				Detail: account.LinkDetail(*link) + " for the first user, by cluster init",
			},
		}, err
	})
	if err != nil {
		s.log.Warn("the first one-time link could not be made", "error", err)
		return ""
	}
	return code.Reveal()
}

// approveLink records a key holder's approval of a one-time link for a specific user. This is a
// last resort, so it fails if another enabled SecurityEngineer could create the link instead.
func approveLink(
	a *gate.Attempt, who cluster.ShareHolder, req *hizov1.ApproveAccessRequest, out *hizov1.ApproveAccessResponse,
) (fsm.Body, []fsm.Audit, error) {
	p, err := request.ParseUser(req.GetLinkFor())
	if err != nil {
		return nil, nil, err
	}
	hash := req.GetCodeHash()
	// the link exists, so this call is a retry or an approval beyond the threshold
	if l, ok := a.Store.Link(hash); ok && l.User == p.Name {
		out.Have, out.ExpiresUnix = out.GetNeed(), l.Expires/1000
		return nil, nil, nil
	}
	for _, u := range a.Store.Users() {
		engineer := slices.ContainsFunc(a.Store.Roles(fsm.ObjUser(u.Name)), func(b fsm.RoleBinding) bool {
			return b.Role == policy.SecurityEngineer
		})
		if engineer && !u.Disabled && u.Name != p.Name {
			return nil, nil,
				apierror.Conflict("the SecurityEngineer %s can create this link: `hizo user link %s`. If nobody can log in, see `hizo cluster recover-access`", u.Name, p.Name)
		}
	}
	approved := sha256.Sum256(slices.Concat([]byte("hizo/link-approval/v1"), hash, []byte(p.Name)))
	body, err := addApproval(a, who, approved[:], out)
	if err != nil {
		return nil, nil, err
	}
	audits := []fsm.Audit{{
		Action: actionApproveAccess, Resource: p.String(),
		Detail: fmt.Sprintf("key-holder=%d link=%x approvals=%d needed=%d", who.KeyHolder, hash[:8], out.GetHave(),
			out.GetNeed()),
	}}
	if len(body.KeyHolders) == 0 {
		return body, audits, nil
	}
	link, err := account.SignLink(a, fsm.Link{
		Hash: hash, User: p.Name, Uses: fsm.LinkPasskey | fsm.LinkAccount, By: gate.FormatKeyHolders(body.KeyHolders),
	})
	out.ExpiresUnix = link.Expires / 1000
	audits = append(audits, fsm.Audit{
		Action: string(policy.LinkCreate), Resource: p.String(), Detail: account.LinkDetail(*link) + " by " + link.By,
	})
	return &fsm.LinkApprove{Approvals: body.Approvals, MAC: body.MAC, Link: *link}, audits, err
}
