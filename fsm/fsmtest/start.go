package fsmtest

import "github.com/hizo/hizo/fsm"

// StartWith converts a Login command into a Start command. A Start command logs in and reads the
// given secrets in one step. It stores the login's token only if storeToken is true.
func StartWith(login fsm.Command, storeToken bool, refs ...fsm.Ref) fsm.Command {
	body := &fsm.Start{Login: *login.Body.(*fsm.Login)}
	body.Delivery.Injection.Refs = refs
	if !storeToken {
		body.Login.Token.Hash = nil
	}
	c := login
	c.Body, c.Audits = body, []fsm.Audit{login.Audits[0]}
	c.Audits[0].Generation, c.Audits[0].Private = 1, []byte("sealed")
	for _, r := range refs {
		c.Audits = append(c.Audits, fsm.Audit{
			Action: "inject", Resource: r.Vault + "/" + r.Path, Decision: fsm.Allowed, Policies: []string{"shipped"},
		})
	}
	return c
}

// start returns a random fsm.Start command that logs in with an assertion or a secret ID.
func (r *Random) start() fsm.Command {
	var login fsm.Command
	if binding, ok := r.store.ClaimBinding(r.binding(r.workload())); ok && r.rng.IntN(2) == 0 {
		login = r.Federated(r.store, binding.Name, r.newToken(), r.name("assertion", 10))
	} else {
		principal := "workload/" + r.workload()
		body := fsm.Login{ClientKey: []byte{byte(r.rng.IntN(3))}}
		if id, ok := r.store.SecretID(HashOf(r.name("id", 20))); ok {
			principal, body.SecretID = "workload/"+id.Workload, id.Hash
		}
		body.Token = r.Token(principal, r.newToken())
		login = r.Command(principal, "login", principal, &body)
	}
	refs := make([]fsm.Ref, r.rng.IntN(4))
	for i := range refs {
		refs[i] = fsm.Ref{Vault: r.name("v", 3), Path: r.name("p", 5)}
	}
	c := StartWith(login, r.rng.IntN(2) == 0, refs...)
	c.Attempt = uint64(r.rng.IntN(3))
	if r.rng.IntN(4) == 0 {
		c.Request, c.Fingerprint = [16]byte{}, nil
	}
	return c
}
