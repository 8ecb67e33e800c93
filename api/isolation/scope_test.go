package isolation

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/server"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/cluster/backup/scheduler"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/fsm"
)

// Each kind of stored object in fsm/object.go is classified below by who owns it.
var (
	// An object of these kinds belongs to one vault or principal, which is named in the object's
	// key or value.
	ownedKinds = strings.Fields(`
		vault key keygen keyrotation delegation vaultgrants usage secretuses share sharedwith
		secret metadata version data dates age maxage activity
		user workload roles holder generation token secretid certificate origin authors link passkeys ssoaccount
		ssosubject vaultroles rolevault mayrun claimbinding assertion
		pipeline pipelinemark pipelineuser runner sealrevocation idaudiences upstream
		rotation rotated recipients requester exposure
		leaserole leaseterms lease leasemark leasedue leasequeue leasedead leaseof
		consumer consumercall consumers using event`)
	// Objects of these kinds can be changed only by a cluster-wide role or a key holder.
	clusterKinds = strings.Fields(`
		cluster level voters clock recovered backup member membership jointoken givenup deal signers operators
		enrolment access policy policies issuer issuers issuermark idprovider sso
		sink sinks sinkchange archived retention deletedvault`)
	// Objects of these kinds hold log positions and deletion schedules. Calls from any team change
	// them.
	sharedKinds = strings.Fields(`checkpoint auditmarks sinkcursor claimbindings rotations events request expiry`)
)

// declared searches the source files that match the glob `files` for a regular expression. It
// returns the first capture group of each match.
func declared(t *testing.T, files, pattern string) (names []string) {
	for _, file := range must(filepath.Glob(filepath.Join("..", "..", files))) {
		for _, match := range regexp.MustCompile(pattern).FindAllSubmatch(must(os.ReadFile(file)), -1) {
			names = append(names, string(match[1]))
		}
	}
	if len(names) < 50 {
		t.Fatalf("only %d declarations found in %s: adapt the pattern", len(names), files)
	}
	return names
}

// checkScopes fails the test for each name that is missing from `scoped`.
func checkScopes(t *testing.T, what string, names, scoped []string, where string) {
	t.Helper()
	for _, name := range names {
		if !slices.Contains(scoped, name) {
			t.Errorf("the %s %s has no scope: add it to %s", what, name, where)
		}
	}
}

func TestEveryStoredKindHasAScope(t *testing.T) {
	checkScopes(t, "stored kind", declared(t, "fsm/object.go", `"(\w+)":\s+\{\s*object:`),
		slices.Concat(ownedKinds, clusterKinds, sharedKinds), "scope_test.go")
}

func TestEveryActionHasAScope(t *testing.T) {
	var scoped []string
	for _, action := range policy.Actions() {
		if slices.Contains(scoped, string(action)) {
			t.Errorf("the action %s has two scopes", action)
		}
		scoped = append(scoped, string(action))
	}
	checkScopes(t, "action", declared(t, "api/policy/*.go", `\sAction = "([\w.-]+)"`), scoped, "api/policy/actions.go")
}

func TestEveryMethodHasAScope(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1}})
	s := c.Server(c.Nodes[0].ID).Server.Server
	paths := server.HooksForTest(s).Streams()
	for _, route := range reflect.ValueOf(s).Elem().FieldByName("routes").MapKeys() {
		paths = append(paths, route.String())
	}
	protoregistry.GlobalFiles.RangeFilesByPackage("hizo.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for j := range service.Methods().Len() {
				paths = append(paths, "/"+string(service.FullName())+"/"+string(service.Methods().Get(j).Name()))
			}
		}
		return true
	})
	var scoped []string
	for _, r := range slices.Concat(vaultRows, selfRows, loginRows, clusterRows, publicRows, lastClusterRows) {
		scoped = append(scoped, pathOf(r.method))
	}
	slices.Sort(paths)
	checkScopes(t, "method", slices.Compact(paths), scoped, "table_test.go")
}

// An Auditor can call every read-only RPC, except for those that this test lists. TestEveryMethod
// checks the column row.auditor.
func TestAuditorsReadAllMetadata(t *testing.T) {
	exceptions := map[string]string{
		"SecretService/Reveal":            "returns values",
		"UpstreamService/ReleaseUpstream": "returns values",
		"PipelineService/Reencrypt":       "returns encrypted values",
		"IDTokenService/IssueIDToken":     "returns a credential",
		"KeyService/KeyHolderShares":      "returns encrypted key shares",
		"PipelineService/GetPipelineKey":  "returns the key that is needed to supply values to a pipeline",
		"RotationService/DryRun":          "contacts a server",
		"RotationService/DryRunSettings":  "contacts a server",
		"IssuerService/TestBinding":       "contacts a server",
		"ClusterService/Attest":           "challenges a node's TPM",
		"UpstreamService/AwaitUpstream":   "describes the caller's own job",
	}
	rows := slices.Concat(vaultRows, selfRows, clusterRows, lastClusterRows)
	for _, r := range rows {
		rpc := describe(pathOf(r.method))
		const readOnly = descriptorpb.MethodOptions_NO_SIDE_EFFECTS
		if rpc == nil || rpc.Options().(*descriptorpb.MethodOptions).GetIdempotencyLevel() != readOnly {
			continue
		}
		allowed := slices.ContainsFunc(rows, func(other row) bool { return other.method == r.method && other.auditor })
		if why := exceptions[r.method]; allowed != (why == "") {
			t.Errorf("%s: allowed for an Auditor: %t, exception: %q", r.method, allowed, why)
		}
	}
}

// TestEveryMethod sends each request in the test table to two clusters. Only one of the clusters
// has team b's objects. Team a must get the same responses from both, and must not change anything
// outside its vault.
func TestEveryMethod(t *testing.T) {
	simulate(t, func(t *testing.T, idp *issuertest.Provider) {
		full, bare := startPair(t, idp, func(l *lab) *team { return l.a }, withSinksAndBackups(t))
		p := pair{full, bare}
		for _, r := range slices.Concat(vaultRows, selfRows, loginRows) {
			p.checkVaultRow(r)
		}
		for _, r := range clusterRows {
			full.checkClusterRow(r)
		}
		for _, r := range publicRows {
			r.prepare(full.a)
			full.a.perform(r, cmp.Or(r.by, anonymous))
			settleAfter(r)
		}
		full.checkMonitoringRoutes()
		for _, r := range lastClusterRows {
			full.checkClusterRow(r)
		}
	})
}

// pair holds the two clusters that startPair returns.
type pair [2]*lab

func (r row) prepare(teams ...*team) {
	for _, t := range teams {
		if r.before != nil {
			r.before(t)
		}
	}
}

// remember copies the response fields that are listed in r.keep to the variables in `in`, for use
// by later requests.
func (t *team) remember(r row, got *response, in map[string]string) {
	for pair := range strings.FieldsSeq(r.keep) {
		if name, field, _ := strings.Cut(pair, "="); len(got.messages) > 0 {
			in[name] = got.field(field)
		}
	}
}

// perform sends request r, which is not specific to a vault, as the authorized caller `who`. It
// checks that the outcome matches r.fails.
func (t *team) perform(r row, who role) {
	got := t.try(who, r.method, r.request)
	if got.reason != r.fails {
		t.t.Errorf("not a valid request: %s: %s", call{who: who, method: r.method, request: r.request}, got)
	}
	t.remember(r, got, t.vars)
}

// compare sends a request to both clusters as team a. The bit mask `foreign` selects the names to
// replace with team b's; see team.expand.
func (p pair) compare(c call, foreign uint) (got [2]*response) {
	request := c.request
	for i, l := range p {
		c.request = l.a.expand(request, p[0].b, foreign)
		got[i] = l.a.send(c)
	}
	if full, bare := got[0].String(), got[1].String(); full != bare {
		p[0].t.Errorf("leak: %s\nwith b's objects: %s\nwithout them:     %s", c, full, bare)
	}
	return got
}

// compareOverHTTP repeats a failed gRPC call over HTTP, and checks that it fails in the same way.
func (p pair) compareOverHTTP(c call, foreign uint, overGRPC *response) {
	if c.http = true; overGRPC.err == nil || describe(pathOf(c.method)) == nil {
		return
	}
	want := string(must(json.Marshal(overGRPC.err.Message())))
	if got := p.compare(c, foreign)[0]; !strings.Contains(got.String(), randomIDs.ReplaceAllString(want, "ID")) {
		p[0].t.Errorf("%s: got %s, want %s", c, got, want)
	}
}

func (p pair) checkVaultRow(r row) {
	full, entitled := p[0], cmp.Or(r.by, lead)
	r.prepare(full.a, full.b, p[1].a)
	before := full.stateOutsideA()

	// Replace the names in the request with team b's, first one at a time and then all together.
	// Team b sends the same request only afterward, so its objects are still in a state in which
	// the request could succeed.
	n := foreignNames(r.request)
	all, variants := uint(1)<<n-1, []uint(nil)
	for i := 0; i < n && n > 1; i++ {
		variants = append(variants, 1<<i)
	}
	callers := members
	if !slices.Contains(members, entitled) {
		callers = []role{entitled}
	}
	for _, foreign := range append(variants, all) {
		for _, who := range callers {
			c := call{who: who, method: r.method, request: r.request}
			if got := p.compare(c, foreign); who == entitled && foreign == all && full.a.certs[who] == nil {
				p.compareOverHTTP(c, foreign, got[0])
			}
		}
	}
	for _, who := range []role{job, runner, anonymous} {
		if who == entitled || who != anonymous && (entitled == job || entitled == runner) {
			p.compare(call{who: who, method: r.method, request: r.request, pipeline: "team-b/p"}, all)
		}
	}
	if r.method == "WatchService/LeaveConsumer" { // the calls above have used up its consumer
		r.prepare(full.a, p[1].a)
	}
	if slices.Contains(members, entitled) {
		full.checkAuditor(r)
	}

	c := call{who: entitled, method: r.method, request: r.request}
	for i, got := range p.compare(c, 0) {
		if p[i].a.remember(r, got, p[i].a.own); got.reason != "" && i == 0 {
			full.t.Errorf("not a valid request: %s: %s", c, got)
		}
	}
	settleAfter(r)
	full.checkUnchanged(r, before)
	if calls := full.servers.take(full.b.own["host"]); len(calls) > 0 {
		full.t.Errorf("leak: %s {%s} has reached b's server: %q", r.method, r.request, calls)
	}
	for _, text := range full.servers.take(full.a.own["host"]) {
		if strings.Contains(text, "team-b") {
			full.t.Errorf("leak: %s {%s} has sent b's value to a's server: %s", r.method, r.request, text)
		}
	}

	got := full.b.try(entitled, r.method, r.request)
	if full.b.remember(r, got, full.b.own); got.reason != "" {
		full.t.Errorf("not a valid request for b: %s: %s", c, got)
	}
	settleAfter(r)
	full.servers.take(full.b.own["host"])
}

func (l *lab) checkClusterRow(r row) {
	r.prepare(l.a)
	before := l.stateOutsideA()
	for _, who := range members {
		c := call{who: who, method: r.method, request: l.a.expand(r.request, nil, 0)}
		got := l.a.send(c)
		if got.reason != hizov1.ReasonPermissionDenied {
			l.t.Errorf("leak: not denied: %s: %s", c, got)
		} else if c.http = true; who == lead && !strings.Contains(l.a.send(c).String(), "permission_denied") {
			l.t.Errorf("leak: not denied: %s", c)
		}
	}
	l.checkUnchanged(r, before)
	if r.by == auditor {
		l.a.remember(r, l.checkAuditor(r), l.vars)
	} else {
		l.checkAuditor(r)
		l.a.perform(r, admin)
	}
	settleAfter(r)
}

// checkAuditor sends request r as an Auditor. It checks that the request succeeds exactly if
// r.auditor is true, and that the response contains no secret value.
func (l *lab) checkAuditor(r row) *response {
	t, c := l.a, call{who: auditor, method: r.method, request: r.request}
	got := t.try(auditor, r.method, r.request)
	if (got.reason == "") != r.auditor {
		t.t.Errorf("%s: want success: %t, got %s", c, r.auditor, got)
	}
	text := bytes.Join(got.json, nil)
	for _, m := range got.messages { // JSON hides bytes in base64
		text = append(text, must(proto.Marshal(m))...)
	}
	if bytes.Contains(text, []byte(valuePrefix)) || sealedField.Match(text) {
		t.t.Errorf("leak: %s: the response has a value: %s", c, got)
	}
	return got
}

var sealedField = regexp.MustCompile(`"(sealed\w*|responseKey)": ?["{]`)

// stateOutsideA returns the stored objects that team a must not change, by key: the cluster-wide
// objects and those of team b.
func (l *lab) stateOutsideA() map[string]string {
	state := map[string]string{}
	err := l.Nodes[0].Store().Replicated(func(key, value []byte) error {
		kind, _, _ := bytes.Cut(key, []byte("/"))
		ofB := bytes.Contains(key, []byte("team-b")) ||
			bytes.Contains(value, []byte("team-b")) && !bytes.Contains(key, []byte("team-a"))
		if slices.Contains(clusterKinds, string(kind)) || ofB && slices.Contains(ownedKinds, string(kind)) {
			state[string(key)] = string(value)
		}
		return nil
	})
	return must(state, err)
}

func (l *lab) checkUnchanged(r row, before map[string]string) {
	after := l.stateOutsideA()
	for _, key := range slices.Concat(slices.Collect(maps.Keys(before)), slices.Collect(maps.Keys(after))) {
		if before[key] != after[key] {
			l.t.Errorf("leak: %s {%s} has changed %q", r.method, r.request, key)
			return
		}
	}
}

type discard struct{}

func (discard) Send(context.Context, sink.Batch) error { return nil }
func (discard) Close() error                           { return nil }

type nodeBackups struct {
	*scheduler.Scheduler
	node *cluster.Node
}

func (b nodeBackups) Create(ctx context.Context) (fsm.Backup, error) {
	return b.Scheduler.Create(ctx, b.node)
}

func withSinksAndBackups(t *testing.T) func(*apitest.Options) {
	return func(o *apitest.Options) {
		sinks := sink.New(sink.Config{OpenPrivate: gate.OpenPrivate, Kinds: map[string]sink.Kind{
			"discard": func(sink.Settings) (sink.Sender, error) { return discard{}, nil },
		}})
		backups := must(scheduler.New(scheduler.Config{Destination: must(backup.OpenDir(t.TempDir()))}))
		tasks, configure := o.LeaderTasks, o.Configure
		o.LeaderTasks = func(id string) []cluster.LeaderTask {
			return append(tasks(id), sinks.RunLeaderTask)
		}
		o.Configure = func(c *api.Config) {
			configure(c)
			c.Sinks, c.Backups = sinks, nodeBackups{backups, c.Node.(*cluster.Node)}
		}
	}
}
