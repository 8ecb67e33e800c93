package api_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
)

// After all node clocks have run more than a day ahead, an operator can set the cluster's time
// back.
func TestCorrectTime(t *testing.T) {
	t.Parallel()
	clock := &clustertest.Clock{}
	c := apitest.StartAny(t, apitest.Options{Options: clustertest.Options{Clock: clock}})
	clock.Advance(30 * time.Hour)
	ahead := clock.Now().UnixMilli()
	c.Await("cluster time to follow", func() bool { return c.Leader().Store().Time() >= ahead })
	clock.Advance(-30 * time.Hour)

	operator := c.Login("alice") // log in again: the first token expired when cluster time jumped ahead
	out, err := operator.Cluster().CorrectTime(t.Context(), &hizov1.CorrectTimeRequest{Reason: "bad time server"})
	if err != nil {
		t.Fatal(err)
	}
	if off := time.Until(time.UnixMilli(out.GetNowUnixMs())).Abs(); off > 5*time.Second ||
		out.GetBeforeUnixMs() < ahead {
		t.Errorf("cluster time went from %v to %v", time.UnixMilli(out.GetBeforeUnixMs()),
			time.UnixMilli(out.GetNowUnixMs()))
	}
	operator = c.Login("alice") // log in again: the second token was issued while cluster time was wrong
	if _, err := operator.Cluster().CorrectTime(t.Context(), &hizov1.CorrectTimeRequest{}); err == nil ||
		!strings.Contains(err.Error(), "nothing to correct") {
		t.Errorf("cluster time that is right: %v", err)
	}
}

// An encrypted variable can't be decrypted once it is revoked or expired, or once its key has
// expired. Setting the cluster's time back must not make it decryptable again.
func TestCorrectionOpensNoEncryptedVariable(t *testing.T) {
	t.Parallel()
	ctx, clock := t.Context(), &clustertest.Clock{}
	c := apitest.Start(t, apitest.Options{StableLeader: true, Options: clustertest.Options{Clock: clock}})
	p := &pipelines{Cluster: c, t: t, owner: c.Engineer, audit: c.User("audrey", "Auditor")}
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	rotate := func() {
		must(p.owner.Pipelines().RotatePipelineKey(ctx, &hizov1.RotatePipelineKeyRequest{
			Vault: "ml", Name: "train", KeepSeconds: 300,
		}))
	}
	brief := func() string { return encryptUntil(t, p.key("train"), "A", "x", time.Now().Add(5*time.Minute).Unix()) }
	c.Vault("ml")
	p.train = c.Workload("ml/train", "")
	p.create("train", "train")
	p.mustSet("train", "A")
	ofOldKey := p.encrypt("train", "A", "x")
	rotate()
	revoked, expired, lasting := brief(), brief(), p.encrypt("train", "A", "x")
	must(p.owner.Pipelines().RevokeEncryptedVariable(ctx, &hizov1.RevokeEncryptedVariableRequest{
		Vault: "ml", Name: "train", Encrypted: revoked,
	}))
	c.Workload("ml/stored", "")
	p.create("stored", "stored")
	p.mustSet("stored", "A="+encryptUntil(t, p.key("stored"), "A", "x", time.Now().Add(5*time.Minute).Unix()))

	clock.Advance(10 * time.Minute) // less than the lifetime of the tokens
	c.Vault("ahead")
	clock.Advance(-10 * time.Minute)
	must(c.Engineer.Cluster().CorrectTime(ctx, &hizov1.CorrectTimeRequest{}))

	const denied = hizov1.ReasonPermissionDenied
	p.rejected("revoked", p.train, encrypted("A", revoked), denied, "counts as expired")
	p.rejected("expired", p.train, encrypted("A", expired), denied, "counts as expired")
	if got := namesWith(t, c.Engineer, hizov1.PipelineNotReady); !slices.Equal(got, []string{"ml/stored"}) {
		t.Errorf("pipelines that the status reports as not ready: %q", got)
	}
	p.rejected("its key had ended", p.train, encrypted("A", ofOldKey), denied, "expired at")
	rotate()
	must(fetch(ctx, p.train, encrypted("A", lasting)))
	must(fetch(ctx, p.train, encrypted("A", brief())))
}
