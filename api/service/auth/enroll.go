package auth

import (
	"context"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/login"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/fsm"
)

// Enroll redeems a one-time code, and creates a user with the code's roles.
func (s *Service) Enroll(ctx context.Context, req *hizov1.EnrollRequest) (*hizov1.LoginResponse, error) {
	account, err := request.ParseUser(req.GetUser())
	if err != nil {
		return nil, err
	}
	// Only validate the client key. It is used later, as part of the request hash that identifies
	// retries.
	if _, err := login.ClientKey(req.GetClientKey()); err != nil {
		return nil, err
	}
	code, err := auth.ParseToken(auth.EnrollmentCode, req.GetCode())
	if err != nil {
		return nil, apierror.Invalid("code", "not an enrollment code: it is cut, mistyped, or of another kind")
	}
	if err := auth.CheckPassword(account.Name, req.GetPassword()); err != nil {
		return nil, err
	}
	hash, password := code.Hash(), s.passwords.Prepare(ctx, req.GetPassword())
	var roles []string
	return s.gate.Login(ctx, &gate.Login{
		Account: account, Method: gate.MethodEnrollment, TTL: request.DefaultTTL, Mutation: req,
		Verify: func(_ context.Context, a *gate.Attempt) (bool, error) {
			stored, ok := a.Store.Enrollment(hash[:])
			if !ok {
				return false, nil
			}
			roles = stored.Roles
			return true, a.VerifyMAC(stored, stored.MAC, fsm.ObjEnrollment(hash[:]))
		},
		CheckUnused: func(a *gate.Attempt) fsm.Code {
			switch stored, _ := a.Store.Enrollment(hash[:]); {
			case stored.Used:
				return fsm.CodeUsed
			case stored.Expires <= a.Store.Time():
				return fsm.CodeExpired
			}
			return fsm.CodeOK
		},
		Body: func(a *gate.Attempt, token fsm.Token) (fsm.Body, error) {
			u := fsm.User{Name: account.Name, Created: a.Now}
			if err := password.Apply(a.View, &u); err != nil {
				return nil, err
			}
			body := &fsm.Enroll{Hash: hash[:], User: u, Token: token}
			for _, role := range roles {
				b := fsm.RoleBinding{Role: role, Principal: token.Principal, By: gate.MethodEnrollment, Created: a.Now}
				var err error
				if b.MAC, err = a.MAC(b); err != nil {
					return nil, err
				}
				body.Roles = append(body.Roles, b)
			}
			return body, nil
		},
	})
}
