package fsmtest

import (
	"path"
	"strings"

	"github.com/hizo/hizo/fsm"
)

// Issuer returns an OIDC issuer with the given name.
func Issuer(name string) fsm.Issuer {
	return fsm.Issuer{
		Name: name, Kind: fsm.IssuerOIDC, URL: "https://" + name + ".example", Audiences: []string{"hizo"},
		Algorithms: []string{"ES256"}, MaxAge: 3_600_000,
	}
}

// Binding returns a claim binding that maps the issuer's claim repository=org/NAME to a workload.
func Binding(name, issuer, workload string) fsm.ClaimBinding {
	return fsm.ClaimBinding{
		Name: name, Issuer: issuer, Workload: workload, MaxTTL: 2 * 3_600_000,
		Match: []fsm.Claim{{Name: "repository", Value: "org/" + name}},
	}
}

// Federated returns a command that logs in with an assertion from an external identity provider.
// The login uses the named claim binding, which is read from the store.
func (b *Builder) Federated(store *fsm.Store, binding, token, assertion string) fsm.Command {
	c, _ := store.ClaimBinding(binding)
	i, _ := store.Issuer(c.Issuer)
	body := fsm.Login{
		Token: b.Token("workload/"+c.Workload, token), ClientKey: []byte("client"),
		Assertion: HashOf(assertion), AssertionExpires: b.Now() + 600_000, AssertionIssued: b.Now() - 1000,
	}
	body.Token.Method, body.Token.Issued = "oidc", b.Now()
	body.Token.MaxExpires = min(body.Token.MaxExpires, b.Now()+c.MaxTTL)
	body.Token.Expires = min(body.Token.Expires, body.Token.MaxExpires)
	body.Token.Issuer, body.Token.IssuerEpoch = c.Issuer, i.Epoch
	body.Token.Binding, body.Token.BindingEpoch, body.Token.Claims = binding, c.Epoch, c.Match
	return b.Command(body.Token.Principal, "login", body.Token.Principal, &body)
}

// binding returns the name of one of two claim bindings in the vault of a workload.
func (r *Random) binding(workload string) string {
	return path.Dir(workload) + "/" + r.name("binding", 2)
}

// federation returns a random command for issuers, claim bindings or logins with assertions.
func (r *Random) federation(who string) fsm.Command {
	workload := r.workload()
	issuer, binding := r.name("issuer", 3), r.binding(workload)
	switch r.rng.IntN(12) {
	case 0, 1, 2:
		i := Issuer(issuer)
		i.Once = r.rng.IntN(2) == 0
		if r.rng.IntN(10) == 0 {
			i.URL = "https://issuer0.example" // may collide with another issuer's URL
		}
		return r.Command(who, "issuer.put", "issuer/"+issuer,
			&fsm.IssuerPut{Issuer: i, RevokeTokens: r.rng.IntN(3) == 0})
	case 3:
		return r.Command(who, "issuer.delete", "issuer/"+issuer, &fsm.IssuerDelete{Name: issuer})
	case 4, 5, 6:
		return r.Command(who, "binding.put", "binding/"+binding, &fsm.ClaimBindingPut{
			Binding: Binding(binding, issuer, workload),
		})
	case 7:
		return r.Command(who, "binding.delete", "binding/"+binding, &fsm.ClaimBindingDelete{Name: binding})
	}
	c := r.Federated(r.store, binding, r.newToken(), r.name("assertion", 10))
	if strings.HasSuffix(c.Principal, "/") {
		c.Principal = who // Federated could not set the principal, because the binding does not exist
	}
	return c
}
