package login

import (
	"bytes"
	"context"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/fsm"
)

// WithSecretID authenticates a workload with a secret ID. After a single-use ID has been used,
// only the same client can log in with it again. Such a repeated login replaces the client's
// earlier token.
func WithSecretID(req *hizov1.LoginWorkloadRequest) (*gate.Login, error) {
	account, err := request.ParseWorkload(req.GetWorkload())
	if err != nil {
		return nil, err
	}
	ttl, err := request.ParseTTL(req.GetTtlSeconds(), gate.MaxTokenTTL)
	if err != nil {
		return nil, err
	}
	client, err := ClientKey(req.GetClientKey())
	if err != nil {
		return nil, err
	}
	id, err := auth.ParseToken(auth.SecretID, req.GetSecretId())
	if err != nil {
		return nil, apierror.Invalid("secret_id", "not a secret id: it is cut, mistyped, or of another kind")
	}
	hash := id.Hash()
	var l *gate.Login
	l = &gate.Login{
		Account: account, Method: gate.MethodSecretID, TTL: ttl, Mutation: req, SingleUse: true,
		Verify: func(_ context.Context, a *gate.Attempt) (bool, error) {
			a.DependOn(fsm.ObjWorkload(account.Name))
			stored, ok := a.Store.SecretID(hash[:])
			if !ok || stored.Workload != account.Name {
				return false, nil
			}
			if err := a.VerifyMAC(stored, stored.MAC, fsm.ObjSecretID(hash[:])); err != nil {
				return false, err
			}
			if stored.Uses != 0 {
				l.SecretID, l.NotAfter = hash[:], stored.KeptUntil()
			} else {
				l.CredentialExpiry = stored.Expires
			}
			if req.GetReplaceToken() {
				token, _ := a.Store.Token(stored.UsedToken)
				if token.Expires <= a.Now || !bytes.Equal(stored.UsedClient, client) {
					return false, nil
				}
			}
			return a.Enabled(account)
		},
		CheckUnused: func(a *gate.Attempt) fsm.Code {
			switch stored, _ := a.Store.SecretID(hash[:]); {
			case stored.Expires <= a.Store.Time():
				return fsm.CodeExpired
			case stored.Spent() && !req.GetReplaceToken():
				return fsm.CodeUsed
			}
			return fsm.CodeOK
		},
		Body: func(_ *gate.Attempt, token fsm.Token) (fsm.Body, error) {
			return &fsm.Login{
				Token: token, SecretID: hash[:], ClientKey: client, ReplaceToken: req.GetReplaceToken(),
			}, nil
		},
	}
	return l, nil
}
