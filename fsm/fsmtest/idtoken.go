package fsmtest

import "github.com/hizo/hizo/fsm"

// idToken returns a random command that configures OIDC ID tokens.
func (r *Random) idToken(who string) fsm.Command {
	var body fsm.Body = &fsm.IDProvider{URL: "https://id.example.com", Keys: []fsm.IDKey{{ID: r.name("k", 2)}}}
	var some fsm.Pipeline
	for _, some = range r.store.PipelinesAfter("", "") {
		break
	}
	if some.Name != "" && r.rng.IntN(2) == 0 {
		body = &fsm.IDAudiences{
			Vault: some.Vault, Pipeline: some.Name,
			Audiences: []fsm.IDAudience{{Name: r.name("a", 2), Seconds: 600}},
		}
	} else if _, on := r.store.IDProvider(); on {
		body = &fsm.IDProviderDelete{}
	}
	return r.Command(who, "id-token", fsm.ObjIDProvider, body)
}
