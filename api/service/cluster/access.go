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
// with a Shamir share. Once enough key holders have approved the same code, a new SecurityEngineer
// can enroll with that code. Approvals contain only the code's hash, so an observer cannot learn
// the code.
//
// Each key holder has one approval at a time. A new approval does not affect those of other key
// holders.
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
		// Retry if the cluster object changes, because that object determines which Shamir shares
		// are valid.
		a.DependOn(fsm.ObjCluster)
		a.DependOn(fsm.ObjAccess)
		who, err := s.verifyShare(ctx, req.GetShare())
		if err != nil {
			return nil, nil, err
		}
		out = &hizov1.ApproveAccessResponse{Need: uint32(who.Threshold)}
		if req.GetLinkFor() != "" {
			return approveLink(a, who, req, out)
		}
		// The code is already fully approved. This call is a retry, or an approval beyond the
		// threshold.
		if e, ok := a.Store.Enrollment(code); ok {
			out.Have, out.ExpiresUnix = out.Need, e.Expires/1000
			return nil, nil, nil
		}
		body, err := addApproval(a, who, code, out)
		if err != nil {
			return nil, nil, err
		}
		if len(body.KeyHolders) > 0 {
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
			Detail: fmt.Sprintf("key-holder=%d code=%s approvals=%d needed=%d", who.KeyHolder,
				hex.EncodeToString(code[:8]), out.GetHave(), out.GetNeed()),
		}}
		if out.GetExpiresUnix() > 0 {
			audits = append(audits, fsm.Audit{
				Action: actionEnrollAccess, Resource: "cluster",
				Detail: fmt.Sprintf("%s let a %s in with code %s", gate.FormatKeyHolders(body.KeyHolders),
					policy.SecurityEngineer, hex.EncodeToString(code[:8])),
			})
		}
		return body, audits, nil
	})
	if err != nil {
		return nil, err
	}
	if out.GetExpiresUnix() > 0 && req.GetLinkFor() == "" {
		s.log.Warn("key holders let a new SecurityEngineer in", "needed", out.GetNeed())
	}
	return out, nil
}

// verifyShare checks a key holder's Shamir share. As in Unseal, the audit log records the number of
// invalid shares.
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

// addApproval returns the Raft command that stores a new approval together with all unexpired
// earlier approvals. If the threshold is now reached, the command also lists the key holders who
// approved.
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
		if a.KeyHolder != who.KeyHolder && string(a.Deal) == string(who.Deal) &&
			a.At > attempt.Now-approvalTTL.Milliseconds() {
			body.Approvals = append(body.Approvals, a)
		}
	}
	body.Approvals = append(body.Approvals, fsm.AccessApproval{
		KeyHolder: who.KeyHolder, Deal: who.Deal, Code: code, At: attempt.Now,
	})
	same := func(a fsm.AccessApproval) bool { return string(a.Code) == string(code) }
	for _, a := range body.Approvals {
		if same(a) {
			body.KeyHolders = append(body.KeyHolders, a.KeyHolder)
		}
	}
	out.Have, out.Others = uint32(len(body.KeyHolders)), uint32(len(body.Approvals)-len(body.KeyHolders))
	var err error
	if len(body.KeyHolders) < who.Threshold {
		body.KeyHolders = nil
	} else {
		slices.Sort(body.KeyHolders)
		body.Approvals = slices.DeleteFunc(body.Approvals, same)
	}
	body.MAC, err = attempt.MAC(fsm.Access{Approvals: body.Approvals})
	return body, err
}
