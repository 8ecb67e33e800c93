package isolation

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/crypto/testenv"
)

var (
	firstSeed = flag.Uint64("seed", 1, "first seed of TestNonInterference")
	seeds     = flag.Int("seeds", testenv.Size(1, 2), "number of seeds of TestNonInterference")
)

// TestNonInterference checks that team a cannot affect what team b observes. Team b sends the same
// random calls to two clusters. Team a exists only in the first cluster, where it sends random
// calls in which half of the names are b's.
//
// Team b must see the same in both clusters: responses, watch events, injected values and the calls
// to its servers. If a secret is shared between the teams, only results that name that secret may
// differ.
func TestNonInterference(t *testing.T) {
	t.Parallel()
	for seed := *firstSeed; seed < *firstSeed+uint64(*seeds); seed++ {
		for i, share := range []string{"no share", "a shares", "b shares"}[:testenv.Size(2, 3)] {
			t.Run(fmt.Sprint(share, ", seed ", seed), func(t *testing.T) {
				simulate(t, func(t *testing.T, idp *issuertest.Provider) {
					full, bare := startPair(t, idp, func(l *lab) *team { return l.b }, nil)
					e := &experiment{pair: pair{full, bare}, t: t, random: rand.New(rand.NewPCG(seed, uint64(i)))}
					e.rows = slices.Concat(vaultRows, selfRows, loginRows)
					e.share(share)
					e.run(testenv.Size(40, 100))
				})
			})
		}
	}
}

// experiment is one run of TestNonInterference.
type experiment struct {
	pair
	t      *testing.T
	random *rand.Rand
	rows   []row  // what both teams draw from
	extra  []row  // team a's calls that involve the shared secret
	shared string // path of the shared secret, if any
	recent []call // the calls of team a
}

func (e *experiment) share(how string) {
	if how == "no share" {
		return
	}
	e.shared = "handed-over"
	for _, l := range e.pair {
		from, to := l.a, l.b
		if how == "b shares" {
			from, to = to, from
		}
		from.must(lead, "SecretService/Put", `vault:"$v" path:"handed-over" `+login)
		from.must(lead, "VaultService/AddShare", `resource:"$v/handed-over" with:"`+to.vault+`"`)
		if to == l.b || l == e.pair[0] {
			to.must(lead, "PipelineService/SetVariables",
				`vault:"$v" name:"p" set{name:"SHARED" reference:"hizo://`+from.vault+`/handed-over#password"}`)
		}
	}
	// In half of the calls, $v is replaced by team b's vault. So the same rows work whether team a
	// or team b shares the secret.
	e.extra = []row{
		{method: "SecretService/Put", request: `vault:"$v" path:"handed-over" text{key:"password" value:"other"}
			text{key:"HTTPS_PROXY" value:"proxy.example"}`},
		{method: "SecretService/Inject", request: `refs{vault:"$v" path:"handed-over" field:"password"} ` + execution, by: job},
		{method: "SecretService/Inject", request: `pipeline:true ` + execution, by: runner},
		{method: "WatchService/RegisterConsumer", request: `id:"x" uses{vault:"$v" path:"handed-over" version:1}`, by: job},
	}
}

// watch opens team b's watches on both clusters. The returned function closes and compares them.
// If `merged` is true, consecutive resyncs count as one.
func (e *experiment) watch(merged bool) (compare func()) {
	watches := []call{
		{who: lead, method: "WatchService/Watch", request: `filters{vault:"team-b" prefix:true}`},
		{who: runner, method: "WatchService/Watch", request: `pipeline:true`},
		{who: job, method: "WatchService/Watch", request: `injectable:true`},
	}
	var open [][2]func() *response
	for _, c := range watches {
		open = append(open, [2]func() *response{e.pair[0].b.open(c), e.pair[1].b.open(c)})
	}
	settle()
	return func() {
		settle()
		e.compareValues()
		for i, finish := range open {
			with, without := finish[0]().without(e.shared), finish[1]().without(e.shared)
			if merged {
				with, without = resyncs.ReplaceAllString(with, "$1"), resyncs.ReplaceAllString(without, "$1")
			}
			e.equal(watches[i], with, without)
		}
	}
}

var resyncs = regexp.MustCompile(`( ?\{"position":\{"resync":true}})+`)

func (e *experiment) run(steps int) {
	compare := e.watch(false)
	for step := 0; step < steps && !e.t.Failed(); step++ {
		for range 3 {
			e.attack(e.draw(e.rows))
		}
		if e.extra != nil {
			e.attack(e.draw(e.extra))
		}
		// The lab's policy names both vaults, so team a's grants wake team b's watches, which then
		// delay their next check. The delay is harmless, but it can merge two of b's resyncs into
		// one. So wait for the delay to pass.
		settle()
		e.observe(e.draw(e.rows))
		e.compareValues()
	}
	compare()
	// Have b read everything, and use each of its objects once more. Team a sends nothing now. These
	// calls follow each other without a pause, so a watch may report several with one resync.
	compare = e.watch(true)
	for _, r := range e.rows {
		if !e.t.Failed() {
			e.observe(r, cmp.Or(r.by, lead))
		}
	}
	compare()
}

// draw picks a random row (a request from the test table) and a caller to send it. The caller is
// usually the one who is allowed to make that request.
func (e *experiment) draw(rows []row) (row, role) {
	r := rows[e.random.IntN(len(rows))]
	if who := cmp.Or(r.by, lead); !slices.Contains(members, who) || e.random.IntN(5) > 0 {
		return r, who
	}
	return r, members[e.random.IntN(len(members))]
}

// attack sends the request in r as team a. Each name in the request is replaced by team b's name
// with a probability of 50%.
func (e *experiment) attack(r row, who role) {
	a := e.pair[0].a
	r.prepare(a)
	c := call{who: who, method: r.method, request: a.expand(r.request, a.b, uint(e.random.Uint32()))}
	got := a.send(c)
	a.remember(r, got, a.own)
	e.recent = append(e.recent, c)
}

// sealedLength matches the length of an encrypted value, which can differ between the clusters: an
// ID token contains the sequence number of its audit record.
var sealedLength = regexp.MustCompile(`"sealed":\d+`)

// accesses matches the overview's counts of accesses. They include other teams' use of a shared
// secret, which `hizo audit who` also shows to its vault.
var accesses = regexp.MustCompile(`"(accesses|hasRun)":"?\w+"?,?`)

// observe sends the request in r to both clusters as team b.
func (e *experiment) observe(r row, who role) {
	var got [2]string
	for i, l := range e.pair {
		r.prepare(l.b)
		response := l.b.try(who, r.method, r.request)
		l.b.remember(r, response, l.b.own)
		if got[i] = response.without(e.shared); r.method == "IDTokenService/IssueIDToken" {
			got[i] = sealedLength.ReplaceAllString(got[i], "")
		}
		if e.shared != "" {
			got[i] = accesses.ReplaceAllString(got[i], "")
		}
	}
	e.equal(call{who: who, method: r.method, request: r.request}, got[0], got[1])
	settleAfter(r)
}

// compareValues checks that both clusters give team b's pipeline the same values, and have made the
// same calls to team b's database server.
func (e *experiment) compareValues() {
	var values, calls [2]string
	for i, l := range e.pair {
		got, err := inject.Fetch(l.b.context(call{who: job}), hizov1.NewSecretServiceClient(l.conn),
			inject.Request{Pipeline: true})
		if err != nil {
			e.t.Errorf("interference: b's pipeline fails: %v", err)
			return
		}
		for _, v := range got.Variables {
			if values[i] += " " + v.Name; v.Name != "SHARED" {
				values[i] += fmt.Sprintf("=%s@%d", v.Value.Reveal(), v.Version)
			}
		}
		calls[i] = strings.Join(l.servers.take(l.b.own["host"]), "\n")
	}
	e.equal("the values of b's pipeline", values[0], values[1])
	e.equal("the calls to b's server", calls[0], calls[1])
}

func (e *experiment) equal(what any, with, without string) {
	if with != without {
		e.t.Errorf("interference: %s\nwith team a: %s\nwithout it:  %s\na's last calls: %v", what, with, without,
			e.recent[max(0, len(e.recent)-8):])
	}
}
