package isolation

import (
	"cmp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/server"
)

// waitingRows has a request for each method that waits for a server which a team controls.
var waitingRows = []row{
	{method: "LeaseService/Issue", request: `vault:"$v" role:"db" ` + execution, by: job},
	{method: "LeaseService/PutRole", request: `vault:"$v" name:"other" ` + leaseRole},
	{method: "LeaseService/Renew", request: `id:"$lease"`, by: job},
	{method: "RotationService/DryRun", request: `vault:"$v" path:"key"`},
	{method: "RotationService/DryRunSettings", request: `vault:"$v" path:"key" ` + rotation},
	{method: "RotationService/Set", request: `vault:"$v" path:"key" ` + rotation}, // waits only for DNS
}

// start sends a request in the background. It returns when the call has finished or is blocked.
func (t *team) start(r row) chan *response {
	done := make(chan *response, 1)
	go func() { done <- t.try(cmp.Or(r.by, lead), r.method, r.request) }()
	for range 10 {
		if synctest.Wait(); len(done) == 0 {
			time.Sleep(5 * time.Millisecond)
		}
	}
	synctest.Wait()
	return done
}

// TestNoMethodWaitsInTheShedder sends every request of a team while the team's server hangs.
func TestNoMethodWaitsInTheShedder(t *testing.T) {
	simulate(t, func(t *testing.T, idp *issuertest.Provider) {
		l := startLab(t, idp, nil)
		l.setUp()
		l.setUpIDTokens()
		l.a.populate()
		l.a.must(lead, "IDTokenService/SetIDAudience", `vault:"$v" pipeline:"p" audience:"$v.example"`)
		hooks := server.HooksForTest(l.Server(l.Nodes[0].ID).Server.Server)
		waited := []string{"RotationService/Set"}
		for _, r := range slices.Concat(vaultRows, selfRows, loginRows) {
			r.prepare(l.a)
			resume := l.servers.hang(l.a.own["host"])
			done := l.a.start(r)
			if len(done) == 0 {
				waited = append(waited, r.method)
			}
			if n := hooks.ShedderCalls(); n != 0 {
				t.Errorf("%s: the shedder counts %d calls: call request.WaitForServer", r.method, n)
			}
			resume()
			got := <-done
			if l.a.remember(r, got, l.a.own); got.reason != "" {
				t.Errorf("not a valid request: %s {%s}: %s", r.method, r.request, got)
			}
			settleAfter(r)
		}
		var want []string
		for _, r := range waitingRows {
			want = append(want, r.method)
		}
		if slices.Sort(waited); !slices.Equal(slices.Compact(waited), want) {
			t.Errorf("the methods that wait are %q, but waitingRows has %q", waited, want)
		}
	})
}

// A team whose server hangs uses up only its own quota of waiting calls.
func TestWaitingCallsHaveAQuota(t *testing.T) {
	simulate(t, func(t *testing.T, idp *issuertest.Provider) {
		const quota = 2
		l := startLab(t, idp, func(o *apitest.Options) { o.Limits.ServerWaits = 4 * quota })
		l.setUp()
		l.a.populate()
		l.b.populate()
		resume := l.servers.hang(l.a.own["host"])
		defer resume()
		l.a.start(row{method: "LeaseService/Renew", request: `id:"$lease"`, by: job})
		l.a.start(row{method: "RotationService/DryRun", request: `vault:"$v" path:"key"`})
		for _, r := range waitingRows {
			if done := l.a.start(r); len(done) == 0 {
				t.Errorf("%s waits although the quota is used up", r.method)
			} else if got := <-done; got.reason != hizov1.ReasonOverloaded || !strings.Contains(got.String(), "quota") {
				t.Errorf("%s above the quota: %s", r.method, got)
			}
			l.b.must(cmp.Or(r.by, lead), r.method, r.request)
		}
		l.a.must(job, "LeaseService/Revoke", `own_login:true`)
		resume()
		settle()
		l.a.must(job, "LeaseService/Issue", `vault:"$v" role:"db" `+execution)
	})
}

// The giver of a lease role reaches its server, however many calls the recipient makes.
func TestRecipientCannotBlockTheGiversServer(t *testing.T) {
	simulate(t, func(t *testing.T, idp *issuertest.Provider) {
		l := startLab(t, idp, nil)
		l.setUp()
		l.a.populate()
		l.b.populate()
		l.b.must(lead, "VaultService/AddShare", `resource:"hizo-lease://$v/db" with:"team-a"`)
		l.a.must(lead, "PipelineService/SetVariables",
			`vault:"$v" name:"p" set{name:"SHARED" reference:"hizo-lease://team-b/db#password"}`)
		const issue = `vault:"team-b" role:"db" ` + execution
		for _, who := range []role{job, runner} {
			l.a.own["shared"] = l.a.must(who, "LeaseService/Issue", issue).field("lease.id")
			for method, request := range map[string]string{"LeaseService/Issue": issue, "LeaseService/Renew": `id:"$shared"`} {
				resume := l.servers.hang(l.b.own["host"])
				for range 9 { // more than the giver's 8 slots
					l.a.start(row{method: method, request: request, by: who})
				}
				l.servers.take(l.b.own["host"])
				l.b.start(row{method: "LeaseService/Renew", request: `id:"$lease"`, by: job})
				if len(l.servers.take(l.b.own["host"])) != 1 {
					t.Errorf("%s of the recipient's %s blocks the giver", method, who)
				}
				resume()
				settle()
			}
		}
	})
}
