package fsmtest

import (
	"fmt"

	"github.com/hizo/hizo/fsm"
)

// link returns a random command for one-time links or passkeys.
func (r *Random) link(who string) fsm.Command {
	users := r.store.Users()
	if len(users) == 0 || r.rng.IntN(6) == 0 {
		return fsm.Command{Principal: who, Request: r.RequestID(), Body: &fsm.PasskeyUse{}}
	}
	user, hash := users[0].Name, HashOf(fmt.Sprint("link", r.Time/3_600_000))
	link := fsm.Link{
		Hash: hash, User: user, Uses: fsm.LinkPasskey | fsm.LinkAccount | fsm.LinkSession, By: who,
		Expires: r.expires(),
	}
	bodies := []fsm.Body{&link, &fsm.LinkApprove{Link: link}}
	if _, ok := r.store.Link(hash); ok && r.rng.IntN(6) > 0 {
		bodies = []fsm.Body{
			&fsm.LinkLogin{Hash: hash, User: user, Token: r.Token(fsm.ObjUser(user), r.newToken())},
			&fsm.PasskeysSet{Link: hash, Passkeys: fsm.Passkeys{User: user, Keys: []fsm.Passkey{{Credential: hash}}}},
			&fsm.PasskeysSet{Passkeys: fsm.Passkeys{User: user}},
		}
	}
	return r.Command(who, "link", user, bodies[r.rng.IntN(len(bodies))])
}
