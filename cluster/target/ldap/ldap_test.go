package ldap_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/ldap"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cluster/target/targettest"
)

// Hashes of "first-password" and "other-password", generated with slappasswd and openssl passwd.
const (
	firstSSHA  = "{SSHA}Abe/ZMn/3ztN9u5TotRxC8y22ZjTd9/k"
	firstCrypt = "{CRYPT}$5$one$YtO4cTo7fvx64KCGP0Goopo0q4oIXH0VIpWZE9h77M4"
	otherCrypt = "{CRYPT}$5$two$trRZcoPcjQ79i4oV3YWMynOKooCyVigCt56/rfrtnBA"
)

func TestLDAP(t *testing.T) {
	t.Parallel()
	db := servertest.StartLDAP(t, false)
	for name, admin := range map[string]target.Value{
		"administrator": targettest.Login(servertest.LDAPRotator, servertest.LDAPPassword), "itself": nil,
	} {
		t.Run(name, func(t *testing.T) {
			targettest.Target(t, func(t *testing.T) targettest.Subject {
				dn := db.Account(t, fmt.Sprintf("train, (*) %d", targettest.NextID()), "", firstSSHA)
				s := targettest.Subject{
					Kind: "ldap", Target: ldap.New(), Config: db.Config(), Admin: admin, First: targettest.Login(dn,
						"first-password"),
					Login:   func(v target.Value) error { return db.Login(dn, string(v["password"].Reveal())) },
					Overlap: true, External: true, Stride: 2,
				}
				if admin != nil {
					s.Server = targettest.Server{Port: db.Port, Stop: db.Stop, Start: db.Start, Log: db.Log}
				}
				return s
			})
		})
	}
}

func TestLDAPEntries(t *testing.T) {
	t.Parallel()
	db, to := servertest.StartLDAP(t, true), ldap.New()
	attempt := func(dn string) target.Attempt {
		a := target.Attempt{
			Config: db.Config(), Admin: targettest.Login(servertest.LDAPRotator, servertest.LDAPPassword),
			Old: targettest.Login(dn, "first-password"),
		}
		a.Config["hash"] = "SSHA512"
		return a
	}
	for name, c := range map[string]struct {
		values, kept    []string
		reset, rejected bool
		rejection       string
	}{
		"not hashed":         {values: []string{"first-password"}},
		"unknown hash":       {values: []string{"other-password", firstCrypt}, kept: []string{"other-password"}},
		"another password":   {values: []string{otherCrypt, firstSSHA}, kept: []string{otherCrypt}},
		"two unknown hashes": {values: []string{otherCrypt, firstCrypt}, rejection: "which one to retire"},
		"out of step":        {values: []string{"other-password"}, rejection: "--reset", rejected: true},
		"reset":              {values: []string{"other-password"}, kept: []string{"other-password"}, reset: true},
		"remote":             {values: []string{firstSSHA}, rejection: "olcAccess"},
	} {
		t.Run(name, func(t *testing.T) {
			dn := db.Account(t, name, "", c.values...)
			a := attempt(dn)
			a.Reset = c.reset
			before := db.Values(t, dn, "entryCSN")
			err := targettest.DryRunAndStage(t, to, &a, c.rejection)
			if errors.Is(err, target.ErrRejected) != c.rejected {
				t.Errorf("ErrRejected should be %v: %v", c.rejected, err)
			}
			if !slices.Equal(before, db.Values(t, dn, "entryCSN")) {
				t.Error("the entry has changed before apply")
			}
			if err != nil {
				return
			}
			targettest.Finish(t, to, a)
			got := db.Values(t, dn, "userPassword")
			if last := len(got) - 1; !slices.Equal(got[:last], c.kept) || !strings.HasPrefix(got[last], "{SSHA512}") {
				t.Errorf("the entry has %q, want %q and a hash", got, c.kept)
			}
		})
	}
	t.Run("a replica that lags does not lock the account", func(t *testing.T) {
		dn := db.Account(t, "lags", servertest.LDAPLockout, firstCrypt)
		replica, a := db.Replica(t), attempt(dn)
		replica.Await(t, dn)
		replica.Lag(t)
		a.Config["verify_at"] = replica.HostPort()
		_ = targettest.DryRunAndStage(t, to, &a, "")
		for range 3 {
			if err := errors.Join(to.Apply(t.Context(), a), to.Verify(t.Context(), a)); err == nil ||
				errors.Is(err, target.ErrPermanent) {
				t.Errorf("want to wait for the replica: %v", err)
			}
		}
		if err := replica.Login(dn, "first-password"); err != nil {
			t.Error(err)
		}
	})
	t.Run("a change that arrives after the fence is rejected", func(t *testing.T) {
		dn := db.Account(t, "late", "", firstSSHA)
		a, proxy := attempt(dn), servertest.StartProxy(t, db.Port)
		_ = targettest.DryRunAndStage(t, to, &a, "")
		through := a
		through.Config = proxy.Config(a.Config)
		// The proxy must freeze the chunk of data that holds the modify request. That chunk's
		// position varies, so try different positions until one matches.
		for n := range 50 {
			frozen, done := proxy.FreezeRequest(n%10), make(chan error, 1)
			go func() { done <- to.Apply(t.Context(), through) }()
			select {
			case <-frozen:
			case err := <-done:
				done <- err
			}
			fenced := to.Fence(t.Context(), a)
			proxy.Thaw()
			if err := <-done; fenced == nil && err != nil && strings.Contains(err.Error(), "was changed concurrently") {
				return
			}
			if err := errors.Join(fenced, to.Fence(t.Context(), a)); err != nil {
				t.Fatal(err)
			}
		}
		t.Error("the server took each late change")
	})
	t.Run("the administrator", func(t *testing.T) {
		a := attempt("")
		a.Old = targettest.Login("CN=Rotator, o=test", servertest.LDAPPassword)
		_ = targettest.DryRunAndStage(t, to, &a, "the administrator's own account")
	})
}

// A frozen server must be treated as down, even though the kernel still completes TCP handshakes
// for it (listen(2)).
func TestLDAPSkipsAFrozenHost(t *testing.T) {
	t.Parallel()
	db := servertest.StartLDAP(t, false)
	frozen, err := net.Listen("tcp", servertest.Host+":0")
	if err != nil {
		t.Fatal(err)
	}
	defer frozen.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	if err := ldap.New().Verify(ctx, target.Attempt{
		Config: targettest.With(db.Config(), "host", frozen.Addr().String()+","+db.HostPort()),
		Admin:  targettest.Login(servertest.LDAPRotator, servertest.LDAPPassword),
		New:    targettest.Login(db.Account(t, "train", "", firstSSHA), "first-password"),
	}); err != nil {
		t.Error(err)
	}
}
