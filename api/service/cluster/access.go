package cluster

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
)

// approvalTTL is how long a key holder's approval stays valid.
const approvalTTL = 24 * time.Hour

// Audit actions of break-glass access, in which key holders admit a new SecurityEngineer.
const (
	actionApproveAccess = "access.approve"
	actionEnrollAccess  = "access.enroll"
)

// ApproveAccess records a key holder's approval of an enrollment code. The key holder authenticates
// with a share, as for Unseal. Once a threshold of key holders has approved the same code, a new
// SecurityEngineer can enroll with it. The cluster receives only the hash of the code, so an
// observer of the ceremony cannot use it.
//
// An approval replaces only the same key holder's earlier one, so nobody can cancel the approvals
// of others.
func (s *Service) ApproveAccess(
	ctx context.Context, req *hizov1.ApproveAccessRequest,
) (*hizov1.ApproveAccessResponse, error) {
	if err := s.gate.LimitCeremony(ctx); err != nil {
		return nil, err
	}
	code := req.GetCodeHash()
	if len(code) != sha256.Size {
		return nil, apierror.Invalid("code_hash", "send the 64 hex digits that `hizo cluster recover-access` shows")
	}
	var out *hizov1.ApproveAccessResponse
	err := s.gate.Ceremony(ctx, func(a *gate.Attempt) (fsm.Body, []fsm.Audit, error) {
		a.DependOn(fsm.ObjCluster) // the cluster object determines which shares are valid
		a.DependOn(fsm.ObjAccess)
		who, err := s.verifyShare(ctx, req.GetShare())
		if err != nil {
			return nil, nil, err
		}
		out = &hizov1.ApproveAccessResponse{Need: uint32(who.Threshold)}
		if req.GetLinkFor() != "" {
			return approveLink(a, who, req, out)
		}
		if e, ok := a.Store.Enrollment(code); ok { // a retry, or more approvals than required
			out.Have, out.ExpiresUnix = out.Need, e.Expires/1000
			return nil, nil, nil
		}
		body, err := addApproval(a, who, code, out)
		if err != nil {
			return nil, nil, err
		}
		if len(body.Operators) > 0 {
			e := fsm.Enrollment{
				Hash: code, Roles: []string{policy.SecurityEngineer}, Expires: a.Now + enrollmentTTL.Milliseconds(),
			}
			if e.MAC, err = a.MAC(e); err != nil {
				return nil, nil, err
			}
			body.Enrollment, out.ExpiresUnix = e, e.Expires/1000
		}
		audits := []fsm.Audit{{
			Action: actionApproveAccess, Resource: "cluster",
			Detail: fmt.Sprintf("operator=%d code=%s approvals=%d needed=%d", who.Operator,
				hex.EncodeToString(code[:8]), out.GetHave(), out.GetNeed()),
		}}
		if out.GetExpiresUnix() > 0 {
			audits = append(audits, fsm.Audit{
				Action: actionEnrollAccess, Resource: "cluster",
				Detail: fmt.Sprintf("%s let a %s in with code %s", gate.FormatOperators(body.Operators),
					policy.SecurityEngineer, hex.EncodeToString(code[:8])),
			})
		}
		return body, audits, nil
	})
	if err != nil {
		return nil, err
	}
	if out.GetExpiresUnix() > 0 && req.GetLinkFor() == "" {
		s.log.Warn("operators let a new SecurityEngineer in", "needed", out.GetNeed())
	}
	return out, nil
}

// verifyShare checks a share. Invalid shares are counted in the audit log, as for Unseal.
func (s *Service) verifyShare(ctx context.Context, text string) (cluster.ShareHolder, error) {
	who, err := cluster.ShareHolder{}, error(shares.ErrText)
	if len(text) <= maxShareText {
		who, err = s.node.Keys().CheckShare(text)
	}
	if err != nil {
		s.gate.CountRejectedShare(ctx)
	}
	return who, err
}

// addApproval adds an approval to the unexpired ones. If that reaches the threshold, the command
// lists the approving key holders.
func addApproval(
	attempt *gate.Attempt, who cluster.ShareHolder, code []byte, out *hizov1.ApproveAccessResponse,
) (*fsm.AccessApprove, error) {
	old, ok := attempt.Store.Access()
	if ok {
		if err := attempt.VerifyMAC(old, old.MAC, fsm.ObjAccess); err != nil {
			return nil, err
		}
	}
	body := &fsm.AccessApprove{}
	for _, a := range old.Approvals {
		if a.Operator != who.Operator && string(a.Deal) == string(who.Deal) &&
			a.At > attempt.Now-approvalTTL.Milliseconds() {
			body.Approvals = append(body.Approvals, a)
		}
	}
	body.Approvals = append(body.Approvals, fsm.AccessApproval{
		Operator: who.Operator, Deal: who.Deal, Code: code, At: attempt.Now,
	})
	same := func(a fsm.AccessApproval) bool { return string(a.Code) == string(code) }
	for _, a := range body.Approvals {
		if same(a) {
			body.Operators = append(body.Operators, a.Operator)
		}
	}
	out.Have, out.Others = uint32(len(body.Operators)), uint32(len(body.Approvals)-len(body.Operators))
	var err error
	if len(body.Operators) < who.Threshold {
		body.Operators = nil
	} else {
		slices.Sort(body.Operators)
		body.Approvals = slices.DeleteFunc(body.Approvals, same)
	}
	body.MAC, err = attempt.MAC(fsm.Access{Approvals: body.Approvals})
	return body, err
}
