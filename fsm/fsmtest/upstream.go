package fsmtest

import "github.com/hizo/hizo/fsm"

// upstream returns a random command that creates, updates or deletes an fsm.Upstream.
func (r *Random) upstream(who, vault string) fsm.Command {
	bodies := []fsm.Body{
		&fsm.Upstream{Vault: vault, Name: "api", Kind: "http", Secret: "key", By: who},
		&fsm.UpstreamDelete{Vault: vault, Name: "api"},
	}
	return r.Command(who, "upstream", vault+"/api", bodies[r.rng.IntN(len(bodies))])
}
