package api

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
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// passkeyService has web sessions, one-time links and passkeys. The gate checks signatures.
type passkeyService struct {
	hizov1.UnimplementedPasskeyServiceServer
	gate *gate.Gate
}

const maxPasskeyLabel = 64 // bytes

func errWebOnly() error {
	return apierror.Newf(hizov1.ReasonInvalid, "only the web page makes this call: open the page in a browser")
}

// EnrolPasskey takes the user's session and a link. So a stolen cookie alone gets no passkey.
func (s *passkeyService) EnrolPasskey(ctx context.Context, req *hizov1.EnrolPasskeyRequest) (*hizov1.Passkeys, error) {
	hash, err := linkHash(req.GetCode())
	if err != nil {
		return nil, err
	}
	if len(req.GetLabel()) > maxPasskeyLabel {
		return nil, apierror.Invalid("label", "the name of a passkey has at most %d bytes", maxPasskeyLabel)
	}
	call := &gate.Call{Mutation: req, Self: policy.PasskeyEnrol}
	call.Body = func(r *gate.Round) (fsm.Body, error) {
		me := r.Caller.Principal.Name
		link, ok, err := r.FindLink(hash, fsm.LinkPasskey)
		switch {
		case err != nil:
			return nil, err
		case r.Caller.Method != gate.MethodWeb:
			return nil, errWebOnly()
		case !ok || link.User != me:
			return nil, gate.Deny("this link is used up, has expired, or is for somebody else: ask a SecurityEngineer for a new one")
		}
		r.DependOn(fsm.ObjPasskeys(me))
		var keys []fsm.Passkey
		if !link.Replace {
			if keys, err = r.Passkeys(me); err != nil {
				return nil, err
			}
		}
		key, err := newPasskey(ctx, r, link, keys)
		if err != nil {
			return nil, err
		}
		key.Label = req.GetLabel()
		call.Detail = fmt.Sprintf("passkey=%s link=%x replace=%t", passkey.ID(key.Key), hash[:8], link.Replace)
		return setPasskeys(r, me, append(keys, key), hash)
	}
	a, err := s.gate.Do(ctx, call)
	if err != nil {
		return nil, err
	}
	return passkeysOut(a, "")
}

// newPasskey asks the browser for a passkey beside those that stay, or checks its answer.
func newPasskey(ctx context.Context, r *gate.Round, link fsm.Link, stay []fsm.Passkey) (none fsm.Passkey, err error) {
	if len(stay) >= fsm.MaxPasskeys {
		return none, apierror.Newf(hizov1.ReasonLimit, "a user has at most %d passkeys: revoke one first", fsm.MaxPasskeys)
	}
	origin, text := gate.WebOrigin(ctx), gate.PasskeyAnswer(ctx)
	challenge := sha256.Sum256(slices.Concat([]byte("hizo/passkey-enrol/v1"), link.Hash, r.Caller.TokenHash[:]))
	if text == "" {
		return none, gate.PasskeyNeeded(passkey.CreationOptions(origin, link.User, challenge[:], gate.Credentials(stay)))
	}
	answer, err := passkey.ParseAnswer(text)
	if err == nil {
		err = answer.CheckNew(origin, challenge[:])
	}
	if err != nil {
		return none, gate.Deny("%v: try again, or use another passkey", err)
	}
	if slices.ContainsFunc(stay, func(k fsm.Passkey) bool { return bytes.Equal(k.Credential, answer.ID) }) {
		return none, apierror.Newf(hizov1.ReasonExists, "you have this passkey already: use another one")
	}
	return fsm.Passkey{Credential: answer.ID, Key: answer.Response.PublicKey, Site: passkey.Site(origin), LinkBy: link.By, Created: r.Now}, nil
}

func setPasskeys(r *gate.Round, user string, keys []fsm.Passkey, link []byte) (_ fsm.Body, err error) {
	p := fsm.Passkeys{User: user, Keys: keys}
	p.MAC, err = r.MAC(p)
	return &fsm.PasskeysSet{Passkeys: p, Link: link}, err
}

// onOwner makes a call about a user, or about the caller if the name is empty.
func onOwner(action policy.Action, owner string) *gate.Call {
	return &gate.Call{Prepare: func(r *gate.Round) error {
		p, err := user(cmp.Or(owner, r.Caller.Principal.Name))
		r.Subjects = []gate.Subject{gate.OnIdentity(action, p)}
		return err
	}}
}

// ShowPasskeys shows one's own passkeys, and those of others to a SecurityEngineer.
func (s *passkeyService) ShowPasskeys(ctx context.Context, req *hizov1.ShowPasskeysRequest) (*hizov1.Passkeys, error) {
	return gate.Read(ctx, s.gate, onOwner(policy.PasskeyList, req.GetUser()), func(a *gate.Answer) (*hizov1.Passkeys, error) {
		return passkeysOut(a, req.GetUser())
	})
}

// RevokePasskey removes a passkey. Signatures that it has made and that are not used yet end with it.
func (s *passkeyService) RevokePasskey(ctx context.Context, req *hizov1.RevokePasskeyRequest) (*hizov1.Passkeys, error) {
	call := onOwner(policy.PasskeyRevoke, req.GetUser())
	call.Mutation = req
	call.Body = func(r *gate.Round) (fsm.Body, error) {
		owner := cmp.Or(req.GetUser(), r.Caller.Principal.Name)
		none := apierror.NotFound("user/%s has no passkey with this id: `hizo user passkey list` shows the ids", owner)
		return dropPasskey(r, call, owner, none, func(k fsm.Passkey) bool { return passkey.ID(k.Key) == req.GetId() })
	}
	a, err := s.gate.Do(ctx, call)
	if err != nil {
		return nil, err
	}
	return passkeysOut(a, req.GetUser())
}

// dropPasskey makes the command that removes a passkey, and names the passkey in the call's record. It returns none without a match.
func dropPasskey(r *gate.Round, call *gate.Call, owner string, none error, match func(fsm.Passkey) bool) (fsm.Body, error) {
	r.DependOn(fsm.ObjPasskeys(owner))
	keys, err := r.Passkeys(owner)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(keys, match)
	if i < 0 {
		return nil, none
	}
	call.Detail = "passkey=" + passkey.ID(keys[i].Key)
	return setPasskeys(r, owner, slices.DeleteFunc(keys, match), nil)
}

func passkeysOut(a *gate.Answer, owner string) (*hizov1.Passkeys, error) {
	out := &hizov1.Passkeys{User: cmp.Or(owner, a.Caller.Principal.Name)}
	if _, ok := a.Store.User(out.User); !ok {
		return nil, apierror.About(apierror.New(hizov1.ReasonNotFound), fsm.ObjUser(out.User))
	}
	keys, err := a.Passkeys(out.User)
	for _, k := range keys {
		out.Passkeys = append(out.Passkeys, &hizov1.Passkey{
			Id: passkey.ID(k.Key), Label: k.Label, Site: k.Site, CreatedUnix: k.Created / 1000, LinkBy: k.LinkBy,
		})
	}
	return out, err
}
