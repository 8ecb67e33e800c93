package api_test

import (
	"crypto/rand"
	"crypto/x509"
	"testing"
	"time"

	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/auth/passkey/passkeytest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/fsm"
)

// These commands bypass the gate and have no MAC, as if an attacker had written to the Raft log.
func TestForgedLinksPasskeysAndAccountsGiveNothing(t *testing.T) {
	t.Parallel()
	w := newSSOFixture(t)
	bob, _ := webEngineer(w.Cluster)
	apply := func(what string, body fsm.Body, want fsm.Code) {
		t.Helper()
		n := w.Leader()
		cmd := fsm.Command{
			Principal: "user/alice", Term: n.Status().Term, Body: body,
			Audits: []fsm.Audit{{Action: "forge", Decision: fsm.Allowed}},
		}
		if got := must(n.Propose(t.Context(), cmd)).Code; got != want {
			t.Fatalf("%s: %v, want %v", what, got, want)
		}
	}
	const forged = "Internal"
	code, later := auth.NewToken(auth.LinkCode), time.Now().Add(time.Hour).UnixMilli()
	link := code.Hash()
	apply("link", &fsm.Link{
		Hash: link[:], User: "bob", Uses: fsm.LinkPasskey | fsm.LinkAccount, Expires: later,
	}, fsm.CodeOK)
	endsWith(t, "a forged link", webEnroll(code.Reveal())(bob.fresh()), forged)

	key := passkeytest.New(t, pageOrigin)
	keys := fsm.Passkeys{User: "bob", Keys: []fsm.Passkey{
		{Credential: key.ID, RPID: key.RPID, Key: must(x509.MarshalPKIXPublicKey(key.Signer.Public()))},
	}}
	apply("a passkey without a link", &fsm.PasskeysSet{Passkeys: keys}, fsm.CodeInvalid)
	apply("passkey", &fsm.PasskeysSet{Passkeys: keys, Link: link[:]}, fsm.CodeOK)
	apply("a second passkey", &fsm.PasskeysSet{Passkeys: keys, Link: link[:]}, fsm.CodeUsed)
	endsWith(t, "a forged passkey", webReveal("db", "password", 0)(bob.fresh()), forged)

	if w.Leader().Status().Report.GetLastForged() == 0 {
		t.Error("the node does not report the forged records")
	}

	provider, _ := w.Leader().Store().SSOProvider()
	bind := func(user, subject string, until int64, version uint64) fsm.Body {
		hash := make([]byte, 32)
		rand.Read(hash)
		return &fsm.SSOLogin{
			Token: fsm.Token{
				Hash: hash, Principal: "user/" + user, Expires: later, MaxExpires: later, IssuerEpoch: version,
			},
			Ticket: hash, TicketExpires: until, Link: link[:], Account: fsm.SSOAccount{
				User: user, Issuer: w.idp.URL, Subject: subject,
			},
		}
	}
	w.User("carol")
	must(w.login("c", w.link(w.Engineer, "carol", true)))
	must(w.login("b", w.link(w.Engineer, "bob", true)))
	apply("another user's link", bind("alice", "thief", later, provider.Changed), fsm.CodeNotFound)
	apply("another user's account", bind("bob", "c", later, provider.Changed), fsm.CodeExists)
	apply("an old ticket", bind("bob", "thief", 1, provider.Changed), fsm.CodeExpired)
	apply("an old provider", bind("bob", "thief", later, provider.Changed-1), fsm.CodeNotFound)
	must(w.login("b", "")) // the rejected commands changed neither the account nor the link
	apply("account", bind("bob", "thief", later, provider.Changed), fsm.CodeOK)
	w.rejected(hizov1.ReasonInternal, errorOf(w.login("thief", "")))

	provider.ClientID = "thief"
	apply("provider", &provider, fsm.CodeOK)
	w.rejected(hizov1.ReasonInternal, errorOf(w.begin("")))
}
