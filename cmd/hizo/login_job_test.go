package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/joblogin"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// testLongJobs tests jobs that outlive their first token.
func testLongJobs(t *testing.T, c *apitest.Cluster) {
	ctx, pg, dir := t.Context(), servertest.StartPostgres(t), t.TempDir()
	c.Vault("long")
	c.Put("long", "key", "f", "first")
	workload := c.Workload("long/long",
		`permit (principal == Hizo::Workload::"long/long", action in [Hizo::Action::"lease", Hizo::Action::"inject"], resource in Hizo::Vault::"long");`)
	setup := newWrapped(t, c, c.Engineer.Token).start(t, "bare", fmt.Sprintf(`set -e; exec >&2; cd %s
		hizo secret put long/admin username=%s password=@%s
		hizo lease role put long/db --kind postgresql --admin long/admin --option host=127.0.0.1 --option port=%d --option ca=@%s --ttl 15s --max-ttl 72h
		hizo auth cert issue workload/long/long --cert cert --key key --ttl 48h
		hizo auth cert issue workload/long/long --cert cert2 --key key2 --ttl 96h`, dir, pg.User, privateFile(t,
		pg.Password), pg.Port, privateFile(t, pg.CA)))
	if setup.end() != "exit status 0" {
		t.Fatal(&setup.notes)
	}
	cert, key := filepath.Join(dir, "cert"), filepath.Join(dir, "key")
	w := newWrapped(t, c, workload.Token)
	w.env = append(w.env, "PGHOST=127.0.0.1", fmt.Sprint("PGPORT=", pg.Port), "PGUSER="+pg.User,
		"PGPASSWORD="+pg.Password)
	const leased = "--env PGUSER=hizo-lease://long/db#username --env PGPASSWORD=hizo-lease://long/db#password"
	says := func(t *testing.T, j *shellJob, what string, want time.Duration) {
		t.Helper()
		var until time.Time
		if found := regexp.MustCompile(what +
			` is renewed until (\S+Z)`).FindStringSubmatch(j.notes.String()); found != nil {
			until, _ = time.Parse(time.RFC3339, found[1])
		}
		if time.Until(until).Round(time.Hour) != want {
			t.Errorf("%s should last %s: %s", what, want, &j.notes)
		}
	}
	connect := func(t *testing.T, login *joblogin.Job) *client.Client {
		s := &cli.Session{
			Ctx: ctx, Flags: &cli.Globals{Addrs: c.Addrs(), CACert: privateFile(t, string(c.CA))}, Stderr: os.Stderr,
		}
		t.Cleanup(s.Close)
		cl, err := login.Connect(s)
		if err != nil {
			t.Fatal(err)
		}
		return cl
	}
	refresh := func(t *testing.T, login *joblogin.Job, nearMaximum bool) joblogin.TokenState {
		t.Helper()
		state, err := login.ForceRefresh(ctx, nearMaximum)
		if err != nil || time.Until(state.Expires) < 30*time.Minute {
			t.Fatalf("the login ends at %s: %v", state.Expires, err)
		}
		return state
	}

	t.Run("a query outlasts the login", func(t *testing.T) {
		t.Parallel()
		const query = `echo; psql -wAt postgres -c "select 'done' from pg_sleep(17)"`
		bare, job := w.start(t, "bare", query), w.start(t, leased, query)
		bare.line()
		job.line()
		if _, err := workload.Auth().Renew(ctx, &hizov1.RenewRequest{TtlSeconds: 2}); err != nil {
			t.Fatal(err)
		}
		if got, want := job.end(), bare.end(); got != want || want != "done\nexit status 0" {
			t.Errorf("%q, alone %q: %s", got, want, &job.notes)
		}
		if _, err := workload.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{}); !client.IsReason(err,
			hizov1.ReasonUnauthenticated) {
			t.Errorf("the login has not expired: %v", err)
		}
		says(t, job, "the lease of long/db", 72*time.Hour)
		says(t, job, "the login", 24*time.Hour)
	})
	t.Run("certificate", func(t *testing.T) {
		t.Parallel()
		job := w.start(t, leased+" --cert "+cert+" --key "+key, `psql -wAt postgres -c "select 1"`)
		if got := job.end(); got != "1\nexit status 0" {
			t.Fatalf("%q: %s", got, &job.notes)
		}
		says(t, job, "the lease of long/db", 48*time.Hour)
		says(t, job, "the login", 48*time.Hour)

		login := &joblogin.Job{Cert: cert, Key: key}
		connect(t, login)
		if err := os.Rename(cert+"2", cert); err != nil || refresh(t, login, false).Replaced {
			t.Errorf("while certificate and key don't match, the token should be renewed: %v", err)
		}
		err := os.Rename(key+"2", key)
		if state := refresh(t, login, false); err != nil || !state.Replaced ||
			time.Until(state.CredentialEnd) < 95*time.Hour {
			t.Errorf("the new certificate is not used: %v", err)
		}
	})
	t.Run("secret id", func(t *testing.T) {
		t.Parallel()
		id, err := c.Engineer.Identities().CreateSecretID(ctx,
			&hizov1.CreateSecretIDRequest{Workload: "long/long", TtlSeconds: 7 * 24 * 3600})
		if err != nil {
			t.Fatal(err)
		}
		login := &joblogin.Job{LoginWorkload: "long/long", SecretIDFile: privateFile(t, id.GetSecretId())}
		value, _ := values.ParseWant("F", "hizo://long/key#f")
		user, _ := values.ParseWant("U", "hizo-lease://long/db#username")
		source := values.NewCluster(values.Job{Wants: []values.Want{value, user}}, connect(t, login), t.Logf)
		for _, nearMaximum := range []bool{false, true} {
			if _, err := source.Fetch(ctx); err != nil {
				t.Fatal(err)
			}
			if replaced := refresh(t, login, nearMaximum).Replaced; replaced != nearMaximum {
				t.Errorf("near its maximum: %v, token replaced: %v", nearMaximum, replaced)
			}
			c.Put("long", "key", "f", "next")
			if err := source.Await(ctx); err != nil {
				t.Errorf("the watch has ended: %v", err)
			}
		}
		if err := source.Close(ctx); err != nil {
			t.Errorf("the new token can't end the lease: %v", err)
		}
		_, err = c.Client().Auth().LoginWorkload(ctx, &hizov1.LoginWorkloadRequest{
			Workload: "long/long", SecretId: id.GetSecretId(), ClientKey: joblogin.NewClientKey(), ReplaceToken: true,
		})
		if !client.IsReason(err, hizov1.ReasonUnauthenticated) {
			t.Errorf("a thief of the used secret id: %v", err)
		}
	})
}
