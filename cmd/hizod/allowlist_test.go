package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/transport/outbound"
)

// TestEveryTargetKeepsToTheAllowlist calls each method of each kind of rotation target, with
// options that name one server. If that server is not in the outbound allowlist, no call may
// connect to it.
func TestEveryTargetKeepsToTheAllowlist(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	var accepted atomic.Int32
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			accepted.Add(1)
			conn.Close()
		}
	}()
	server := listener.Addr().String()
	program := config.Command{Path: "/bin/false", SameUser: true}
	if os.Geteuid() == 0 {
		program.User, program.SameUser = "nobody", false
	}
	targets, err := rotationTargets(config.Rotation{
		Commands: map[string]config.Command{"x": program}, WebhookAllow: []string{"127.0.0.0/8"},
	}, nil)
	if err != nil {
		t.Fatal(err)
	}
	value := func(text string) target.Value {
		v := target.Value{}
		for _, field := range strings.Fields("username password key token access_key_id secret_access_key") {
			v[field] = secret.Copy([]byte(text + "-with-sixteen-bytes"))
		}
		return v
	}
	optionsOf := func(kind string) map[string]string {
		text, ok := map[string]string{
			"postgresql": "host=@ verify_at=@ auth_file_at=@", "mariadb": "host=@", "mysql": "host=@",
			"redis": "sentinels=@ master=m", "ldap": "host=@", "rabbitmq": "host=@ accounts=a,b",
			"s3": "iam=https://@ endpoint=https://@", "webhook": "url=https://@",
			"http-key": "url=https://@ description=jupyterhub", "command": "command=x",

			"postgresql users": "host=@ creation=SELECT{{name}}", "mariadb users": "host=@ creation=SELECT{{name}}",
			"mysql users": "host=@ creation=SELECT{{name}}", "redis users": "host=@ rules=+@read",
		}[kind]
		if !ok {
			t.Fatalf("%s: add options for this kind of target", kind)
		}
		options := map[string]string{}
		for _, option := range strings.Fields(strings.NewReplacer("+@", "+@", "@", server).Replace(text)) {
			name, value, _ := strings.Cut(option, "=")
			options[name] = value
		}
		return options
	}
	// check tests one kind of target. Its `run` callback calls the target's methods, and returns
	// everything that they report as text.
	check := func(kind string, needed []string, run func(context.Context) string) {
		want := server
		if kind == "command" {
			want = "command:x"
		}
		if !slices.Equal(slices.Compact(needed), []string{want}) {
			t.Errorf("%s: its destinations are %q", kind, needed)
		}
		hint, before := "`hizo vault delegate a --allow "+want+"`", accepted.Load()
		list := outbound.Allowlist{Vault: "a", Entries: []string{"10.0.0.0/8", "127.0.0.1:1", "command:y"}}
		got := run(outbound.WithAllowlist(t.Context(), list))
		if accepted.Load() != before || !strings.Contains(got, hint) || strings.Contains(got, "exited") {
			t.Errorf("%s, not allowed: %d connections: %s", kind, accepted.Load()-before, got)
		}
		list.Entries = []string{want}
		got = run(outbound.WithAllowlist(t.Context(), list))
		if accepted.Load() == before && !strings.Contains(got, "exited") || strings.Contains(got, hint) {
			t.Errorf("%s, allowed: %s", kind, got)
		}
	}
	delete(targets, "generated") // contacts nothing
	for kind, to := range targets {
		a := target.Attempt{
			Vault: "a", Path: "db", Config: optionsOf(kind), Admin: value("admin"), Old: value("old"), New: value("new"),
		}
		check(kind, target.Destinations(to, a.Config), func(ctx context.Context) string {
			_, err := to.Stage(ctx, a)
			got := fmt.Sprint(err, to.Apply(ctx, a), to.Verify(ctx, a), to.Retire(ctx, a), to.Fence(ctx, a))
			if p, ok := to.(target.Prober); ok {
				p.CountReachable(ctx, a.Config)
			}
			if d, ok := to.(target.DryRunner); ok {
				got += fmt.Sprint(d.DryRun(ctx, a))
			}
			return got
		})
	}
	for kind, users := range leaseUsers() {
		kind += " users"
		u := target.User{Name: "hizo_x", Password: value("x")["password"], Config: optionsOf(kind), Admin: value("admin")}
		check(kind, target.Destinations(users, u.Config), func(ctx context.Context) string {
			return fmt.Sprint(users.Create(ctx, u), users.Renew(ctx, u), users.Drop(ctx, u),
				target.DryRunUser(ctx, users, u))
		})
	}
}
