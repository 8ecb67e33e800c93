// Package passkey implements PasskeyService, which manages passkeys, web sessions and one-time
// links. Passkey signatures are verified in package gate.
package passkey

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth/passkey"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/account"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// Config holds the dependencies of a Service.
type Config struct {
	Gate *gate.Gate
}

// Service implements hizov1.PasskeyServiceServer.
type Service struct {
	hizov1.UnimplementedPasskeyServiceServer
	gate *gate.Gate
}

// New returns the service.
func New(c Config) *Service {
	return &Service{gate: c.Gate}
}

const maxPasskeyLabel = 64 // in bytes

func errWebOnly() error {
	return apierror.Newf(hizov1.ReasonInvalid, "only the web UI makes this call: open the page in a browser")
}

// EnrollPasskey adds a passkey. It requires both the user's session and a one-time link, so a
// stolen session cookie is not enough.
func (s *Service) EnrollPasskey(ctx context.Context, req *hizov1.EnrollPasskeyRequest) (*hizov1.Passkeys, error) {
	hash, err := linkHash(req.GetCode())
	if err != nil {
		return nil, err
	}
	if len(req.GetLabel()) > maxPasskeyLabel {
		return nil, apierror.Invalid("label", "the name of a passkey has at most %d bytes", maxPasskeyLabel)
	}
	call := &gate.Call{Mutation: req, Self: policy.PasskeyEnroll}
	call.Body = func(a *gate.Attempt) (fsm.Body, error) {
		me := a.Caller.Principal.Name
		link, ok, err := a.FindLink(hash, fsm.LinkPasskey)
		switch {
		case err != nil:
			return nil, err
		case a.Caller.Method != gate.MethodWeb:
			return nil, errWebOnly()
		case !ok || link.User != me:
			return nil, gate.Deny(
				"this link is used up, has expired, or is for another user: ask a SecurityEngineer for a new one")
		}
		a.DependOn(fsm.ObjPasskeys(me))
		var keys []fsm.Passkey
		if !link.Replace {
			if keys, err = a.Passkeys(me); err != nil {
				return nil, err
			}
		}
		key, err := newPasskey(ctx, a, link, keys)
		if err != nil {
			return nil, err
		}
		key.Label = req.GetLabel()
		call.Detail = fmt.Sprintf("passkey=%s link=%x replace=%t", passkey.ID(key.Key), hash[:8], link.Replace)
		return account.SetPasskeys(a, me, append(keys, key), hash)
	}
	res, err := s.gate.Do(ctx, call)
	if err != nil {
		return nil, err
	}
	return loadPasskeys(res, "")
}

// newPasskey verifies and returns the credential that the browser created. If the request has no
// credential yet, the returned error carries a WebAuthn challenge for creating one. `stay` lists
// the existing passkeys that the user keeps.
func newPasskey(ctx context.Context, a *gate.Attempt, link fsm.Link, stay []fsm.Passkey) (none fsm.Passkey, err error) {
	if len(stay) >= fsm.MaxPasskeys {
		return none, apierror.Newf(hizov1.ReasonLimit, "a user has at most %d passkeys: revoke one first",
			fsm.MaxPasskeys)
	}
	origin, text := gate.WebOrigin(ctx), gate.PasskeyCredential(ctx)
	challenge := sha256.Sum256(slices.Concat([]byte("hizo/passkey-enrol/v1"), link.Hash, a.Caller.TokenHash[:]))
	if text == "" {
		return none, gate.PasskeyNeeded(passkey.CreationOptions(origin, link.User, challenge[:],
			gate.CredentialIDs(stay)))
	}
	credential, err := passkey.ParseCredential(text)
	if err == nil {
		err = credential.CheckNew(origin, challenge[:])
	}
	if err != nil {
		return none, gate.Deny("%v: try again, or use another passkey", err)
	}
	if slices.ContainsFunc(stay, func(k fsm.Passkey) bool { return bytes.Equal(k.Credential, credential.ID) }) {
		return none, apierror.Newf(hizov1.ReasonExists, "you have this passkey already: use another one")
	}
	return fsm.Passkey{
		Credential: credential.ID, Key: credential.Response.PublicKey, RPID: passkey.RPID(origin), LinkBy: link.By,
		Created: a.Now,
	}, nil
}

// onOwner returns a gate.Call that requires permission to perform the action on `owner`, the user
// who owns the passkeys. An empty `owner` means the caller.
func onOwner(action policy.Action, owner string) *gate.Call {
	return &gate.Call{Prepare: func(a *gate.Attempt) error {
		p, err := request.ParseUser(cmp.Or(owner, a.Caller.Principal.Name))
		a.Subjects = []gate.Subject{gate.OnIdentity(action, p)}
		return err
	}}
}

// GetPasskeys returns a user's passkeys. Only a SecurityEngineer can see the passkeys of other
// users.
func (s *Service) GetPasskeys(ctx context.Context, req *hizov1.GetPasskeysRequest) (*hizov1.Passkeys, error) {
	return gate.Read(ctx, s.gate, onOwner(policy.PasskeyList,
		req.GetUser()), func(res *gate.Result) (*hizov1.Passkeys, error) {
		return loadPasskeys(res, req.GetUser())
	})
}

// RevokePasskey removes a passkey. Any unused signature from that passkey becomes invalid.
func (s *Service) RevokePasskey(ctx context.Context, req *hizov1.RevokePasskeyRequest) (*hizov1.Passkeys, error) {
	call := onOwner(policy.PasskeyRevoke, req.GetUser())
	call.Mutation = req
	call.Body = func(a *gate.Attempt) (fsm.Body, error) {
		owner := cmp.Or(req.GetUser(), a.Caller.Principal.Name)
		none := apierror.NotFound("user/%s has no passkey with this id: `hizo user passkey list` shows the ids", owner)
		return account.RemovePasskey(a, call, owner, none, func(k fsm.Passkey) bool {
			return passkey.ID(k.Key) == req.GetId()
		})
	}
	res, err := s.gate.Do(ctx, call)
	if err != nil {
		return nil, err
	}
	return loadPasskeys(res, req.GetUser())
}

func loadPasskeys(res *gate.Result, owner string) (*hizov1.Passkeys, error) {
	out := &hizov1.Passkeys{User: cmp.Or(owner, res.Caller.Principal.Name)}
	if _, ok := res.Store.User(out.User); !ok {
		return nil, apierror.WithObject(apierror.New(hizov1.ReasonNotFound), "user "+out.User)
	}
	keys, err := res.Passkeys(out.User)
	for _, k := range keys {
		out.Passkeys = append(out.Passkeys, &hizov1.Passkey{
			Id: passkey.ID(k.Key), Label: k.Label, RpId: k.RPID, CreatedUnix: k.Created / 1000, LinkBy: k.LinkBy,
		})
	}
	return out, err
}
