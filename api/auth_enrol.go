package api

import (
	"context"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/fsm"
)

// Enrol makes the holder of a one-time code a user with the code's roles.
func (s *authService) Enrol(ctx context.Context, req *hizov1.EnrolRequest) (*hizov1.LoginResponse, error) {
	account, err := user(req.GetUser())
	if err != nil {
		return nil, err
	}
	if _, err := clientKey(req.GetClientKey()); err != nil { // part of the fingerprint
		return nil, err
	}
	code, err := auth.ParseToken(auth.EnrolmentCode, req.GetCode())
	if err != nil {
		return nil, apierror.Invalid("code", "not an enrolment code: it is cut, mistyped, or of another kind")
	}
	if err := auth.CheckPassword(account.Name, req.GetPassword()); err != nil {
		return nil, err
	}
	hash, password := code.Hash(), s.passwords.new(ctx, req.GetPassword())
	var roles []string
	return s.gate.Login(ctx, &gate.Login{
		Account: account, Method: gate.MethodEnrolment, TTL: defaultTTL, Mutation: req,
		Prove: func(_ context.Context, r *gate.Round) (bool, error) {
			stored, ok := r.Store.Enrolment(hash[:])
			if !ok {
				return false, nil
			}
			roles = stored.Roles
			return true, r.VerifyMAC(stored, stored.MAC, fsm.ObjEnrolment(hash[:]))
		},
		Spent: func(r *gate.Round) fsm.Code {
			switch stored, _ := r.Store.Enrolment(hash[:]); {
			case stored.Used:
				return fsm.CodeUsed
			case stored.Expires <= r.Store.Time():
				return fsm.CodeExpired
			}
			return fsm.CodeOK
		},
		Body: func(r *gate.Round, token fsm.Token) (fsm.Body, error) {
			u := fsm.User{Name: account.Name, Created: r.Now}
			if err := password.set(r.View, &u); err != nil {
				return nil, err
			}
			body := &fsm.Enrol{Hash: hash[:], User: u, Token: token}
			for _, role := range roles {
				b := fsm.RoleBinding{Role: role, Principal: token.Principal, By: gate.MethodEnrolment, Created: r.Now}
				var err error
				if b.MAC, err = r.MAC(b); err != nil {
					return nil, err
				}
				body.Roles = append(body.Roles, b)
			}
			return body, nil
		},
	})
}
