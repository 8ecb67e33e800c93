package passkey

import (
	"context"
	"crypto/sha256"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/account"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

func linkHash(text string) ([]byte, error) {
	code, err := auth.ParseToken(auth.LinkCode, text)
	if err != nil {
		return nil, apierror.Invalid("code", "the link is cut or mistyped: copy all of it, with the part behind #")
	}
	hash := code.Hash()
	return hash[:], nil
}

// CreateLink creates a one-time link that lets a user enroll a passkey, bind an SSO account or log
// in. Callers cannot create a link for themselves, because a stolen token would then be enough to
// enroll a passkey.
func (s *Service) CreateLink(ctx context.Context, req *hizov1.CreateLinkRequest) (*hizov1.Link, error) {
	p, err := request.ParseUser(req.GetUser())
	if err != nil {
		return nil, err
	}
	link := fsm.Link{Hash: req.GetCodeHash(), User: p.Name, Replace: req.GetReplace()}
	for use, wanted := range map[fsm.LinkUse]bool{
		fsm.LinkPasskey: req.GetPasskey(), fsm.LinkAccount: req.GetAccount(), fsm.LinkSession: req.GetLogin(),
	} {
		if wanted {
			link.Uses |= use
		}
	}
	switch {
	case len(link.Hash) != sha256.Size:
		return nil, apierror.Invalid("code_hash", "the hash of a link's code has 32 bytes")
	case link.Uses == 0 || link.Replace && !req.GetPasskey():
		return nil, apierror.Invalid("passkey",
			"a link is for a passkey, an account, or both, and only a passkey replaces others")
	}
	res, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: []gate.Subject{gate.OnIdentity(policy.LinkCreate,
			p)}, Detail: account.LinkDetail(link),
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			switch {
			case a.Cluster.Development:
				if err := a.VerifyMAC(a.Cluster, a.Cluster.MAC, fsm.ObjCluster); err != nil {
					return nil, err
				}
			case req.GetLogin():
				return nil, gate.Deny("only the links of a development cluster log in")
			case p == a.Caller.Principal:
				return nil, gate.Deny("another SecurityEngineer must create your link. If there is none, run `hizo user link %s --by-key-holders`", p.Name)
			}
			link.By = a.Caller.Name
			return account.SignLink(a, link)
		},
	})
	if err != nil {
		return nil, err
	}
	stored, _ := res.Store.Link(link.Hash)
	return account.LinkToProto(stored), nil
}

// GetLink describes what a one-time link can still be used for. Anyone who has the link's code may
// call it.
func (s *Service) GetLink(ctx context.Context, req *hizov1.LinkRequest) (*hizov1.Link, error) {
	hash, err := linkHash(req.GetCode())
	if err != nil {
		return nil, err
	}
	link, err := s.gate.GetLink(ctx, hash)
	return account.LinkToProto(link), err
}

// LoginLink logs in with a one-time link. The link is consumed even if the response is lost.
func (s *Service) LoginLink(ctx context.Context, req *hizov1.LinkRequest) (*hizov1.LoginResponse, error) {
	hash, err := linkHash(req.GetCode())
	if err != nil {
		return nil, err
	}
	if gate.WebOrigin(ctx) == "" {
		return nil, errWebOnly()
	}
	link, err := s.gate.GetLink(ctx, hash)
	if err != nil {
		return nil, err
	}
	return s.gate.Login(ctx, &gate.Login{
		Account: name.Principal{Kind: name.KindUser, Name: link.User}, Method: gate.MethodLink,
		Verify: func(_ context.Context, a *gate.Attempt) (bool, error) {
			_, ok, err := a.FindLink(hash, fsm.LinkSession)
			return ok, err
		},
		Body: func(_ *gate.Attempt, token fsm.Token) (fsm.Body, error) {
			return &fsm.LinkLogin{Hash: hash, User: link.User, Token: token}, nil
		},
	})
}
