package api

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/fsm"
)

const linkTTL = 24 * time.Hour

func linkHash(text string) ([]byte, error) {
	code, err := auth.ParseToken(auth.LinkCode, text)
	if err != nil {
		return nil, apierror.Invalid("code", "the link is cut or mistyped: copy all of it, with the part behind #")
	}
	hash := code.Hash()
	return hash[:], nil
}

// finishLink gives a link its end and its MAC.
func finishLink(r *gate.Round, l fsm.Link) (_ *fsm.Link, err error) {
	l.Expires = r.Now + linkTTL.Milliseconds()
	l.MAC, err = r.MAC(l)
	return &l, err
}

func linkOut(l fsm.Link) *hizov1.Link {
	return &hizov1.Link{
		User: l.User, ExpiresUnix: l.Expires / 1000, Replace: l.Replace,
		Passkey: l.Left()&fsm.LinkPasskey != 0, Account: l.Left()&fsm.LinkAccount != 0, Login: l.Left()&fsm.LinkSession != 0,
	}
}

// linkDetail is what the record of a new link says.
func linkDetail(l fsm.Link) string {
	o := linkOut(l)
	return fmt.Sprintf("link=%x passkey=%t replace=%t account=%t login=%t", l.Hash[:8], o.GetPasskey(), o.GetReplace(), o.GetAccount(), o.GetLogin())
}

// CreateLink refuses a link for the caller itself: a stolen login would be enough to get a passkey.
func (s *passkeyService) CreateLink(ctx context.Context, req *hizov1.CreateLinkRequest) (*hizov1.Link, error) {
	p, err := user(req.GetUser())
	if err != nil {
		return nil, err
	}
	link := fsm.Link{Hash: req.GetCodeHash(), User: p.Name, Replace: req.GetReplace()}
	for use, wanted := range map[fsm.LinkUse]bool{fsm.LinkPasskey: req.GetPasskey(), fsm.LinkAccount: req.GetAccount(), fsm.LinkSession: req.GetLogin()} {
		if wanted {
			link.Uses |= use
		}
	}
	switch {
	case len(link.Hash) != sha256.Size:
		return nil, apierror.Invalid("code_hash", "the hash of a link's code has 32 bytes")
	case link.Uses == 0 || link.Replace && !req.GetPasskey():
		return nil, apierror.Invalid("passkey", "a link is for a passkey, an account, or both, and only a passkey replaces others")
	}
	a, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: []gate.Subject{gate.OnIdentity(policy.LinkCreate, p)}, Detail: linkDetail(link),
		Body: func(r *gate.Round) (fsm.Body, error) {
			switch {
			case r.Cluster.Development:
				if err := r.VerifyMAC(r.Cluster, r.Cluster.MAC, fsm.ObjCluster); err != nil {
					return nil, err
				}
			case req.GetLogin():
				return nil, gate.Deny("only the links of a development cluster log in")
			case p == r.Caller.Principal:
				return nil, gate.Deny("another SecurityEngineer makes your link. If there is none, run `hizo user link %s --by-operators`", p.Name)
			}
			link.By = r.Caller.Name
			return finishLink(r, link)
		},
	})
	if err != nil {
		return nil, err
	}
	stored, _ := a.Store.Link(link.Hash)
	return linkOut(stored), nil
}

// ShowLink tells the holder of a code what it is still good for.
func (s *passkeyService) ShowLink(ctx context.Context, req *hizov1.LinkRequest) (*hizov1.Link, error) {
	hash, err := linkHash(req.GetCode())
	if err != nil {
		return nil, err
	}
	link, err := s.gate.ShowLink(ctx, hash)
	return linkOut(link), err
}

// LoginLink logs in once. If its answer is lost, the link is spent all the same.
func (s *passkeyService) LoginLink(ctx context.Context, req *hizov1.LinkRequest) (*hizov1.LoginResponse, error) {
	hash, err := linkHash(req.GetCode())
	if err != nil {
		return nil, err
	}
	if gate.WebOrigin(ctx) == "" {
		return nil, errWebOnly()
	}
	link, err := s.gate.ShowLink(ctx, hash)
	if err != nil {
		return nil, err
	}
	return s.gate.Login(ctx, &gate.Login{
		Account: name.Principal{Kind: name.KindUser, Name: link.User}, Method: gate.MethodLink,
		Prove: func(_ context.Context, r *gate.Round) (bool, error) {
			_, ok, err := r.FindLink(hash, fsm.LinkSession)
			return ok, err
		},
		Body: func(_ *gate.Round, token fsm.Token) (fsm.Body, error) {
			return &fsm.LinkLogin{Hash: hash, User: link.User, Token: token}, nil
		},
	})
}

// firstLink stores the link of the first SecurityEngineer, and returns its code. Init has to return the shares whatever happens here,
// so a failure only gives "".
func (s *clusterService) firstLink(ctx context.Context) string {
	code := auth.NewToken(auth.LinkCode)
	hash := code.Hash()
	err := s.gate.Ceremony(ctx, func(r *gate.Round) (fsm.Body, []fsm.Audit, error) {
		link, err := finishLink(r, fsm.Link{Hash: hash[:], Uses: fsm.LinkPasskey | fsm.LinkAccount, By: "cluster init"})
		return link, []fsm.Audit{{Action: string(policy.LinkCreate), Resource: "cluster", Detail: linkDetail(*link) + " for the first user, by cluster init"}}, err
	})
	if err != nil {
		s.log.Warn("the first one-time link could not be made", "error", err)
		return ""
	}
	return code.Reveal()
}

// approveLink takes an operator's approval of a link for the only SecurityEngineer. The approval covers the user's name.
func approveLink(r *gate.Round, who cluster.ShareHolder, req *hizov1.ApproveAccessRequest, out *hizov1.ApproveAccessResponse) (fsm.Body, []fsm.Audit, error) {
	p, err := user(req.GetLinkFor())
	if err != nil {
		return nil, nil, err
	}
	hash := req.GetCodeHash()
	if l, ok := r.Store.Link(hash); ok && l.User == p.Name { // a retry, or more operators than it takes
		out.Have, out.ExpiresUnix = out.GetNeed(), l.Expires/1000
		return nil, nil, nil
	}
	for _, u := range r.Store.Users() {
		engineer := slices.ContainsFunc(r.Store.Roles(fsm.ObjUser(u.Name)), func(b fsm.RoleBinding) bool { return b.Role == policy.SecurityEngineer })
		if engineer && !u.Disabled && u.Name != p.Name {
			return nil, nil, apierror.Conflict("the SecurityEngineer %s can make this link: `hizo user link %s`. If nobody can log in, see `hizo cluster recover-access`", u.Name, p.Name)
		}
	}
	approved := sha256.Sum256(slices.Concat([]byte("hizo/link-approval/v1"), hash, []byte(p.Name)))
	body, err := approve(r, who, approved[:], out)
	if err != nil {
		return nil, nil, err
	}
	audits := []fsm.Audit{{
		Action: actionApproveAccess, Resource: p.String(),
		Detail: fmt.Sprintf("operator=%d link=%x approvals=%d needed=%d", who.Operator, hash[:8], out.GetHave(), out.GetNeed()),
	}}
	if len(body.Operators) == 0 {
		return body, audits, nil
	}
	link, err := finishLink(r, fsm.Link{Hash: hash, User: p.Name, Uses: fsm.LinkPasskey | fsm.LinkAccount, By: gate.OperatorsText(body.Operators)})
	out.ExpiresUnix = link.Expires / 1000
	audits = append(audits, fsm.Audit{Action: string(policy.LinkCreate), Resource: p.String(), Detail: linkDetail(*link) + " by " + link.By})
	return &fsm.LinkApprove{Approvals: body.Approvals, MAC: body.MAC, Link: *link}, audits, err
}
