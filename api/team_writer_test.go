package api_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/generated"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// writerCluster has the vault "a", whose Writer is the workload a/writer. A policy lets that
// workload delete and destroy.
type writerCluster struct {
	*apitest.Cluster
	ctx    context.Context
	writer *apitest.Session
	// meanwhile, if set, runs after each of the Writer's changes is authorized and before that
	// change commits.
	meanwhile atomic.Pointer[func()]
}

type writerNode struct {
	api.Node
	c *writerCluster
}

func (n writerNode) interrupt(cmd fsm.Command) {
	if f := n.c.meanwhile.Load(); f != nil && cmd.Principal == "workload/a/writer" && cmd.Body != nil {
		(*f)()
	}
}

func (n writerNode) Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	n.interrupt(cmd)
	return n.Node.Propose(ctx, cmd)
}

func (n writerNode) ProposeAfter(ctx context.Context, cmd fsm.Command, enqueued func()) (fsm.Result, error) {
	n.interrupt(cmd)
	return n.Node.ProposeAfter(ctx, cmd, enqueued)
}

func startWriterCluster(t *testing.T) *writerCluster {
	c := &writerCluster{ctx: t.Context()}
	opts := apitest.Options{
		Wrap: func(_ string, n api.Node) api.Node { return writerNode{n, c} },
		Configure: func(conf *api.Config) {
			conf.Rotations = rotate.New(rotate.Config{Targets: map[string]target.Target{"generated": generated.New()}})
		},
		Leases: func(string) *lease.Engine {
			return lease.New(lease.Config{Users: map[string]target.Users{"postgresql": postgres.NewUsers()}})
		},
	}
	opts.Nodes = 1
	c.Cluster = apitest.Start(t, opts)
	c.writer = c.Workload("a/writer", `permit (principal == Hizo::Workload::"a/writer",
		action in [Hizo::Action::"delete", Hizo::Action::"destroy"], resource in Hizo::Vault::"a");`)
	c.Grant("Writer", "workload/a/writer", "a")
	return c
}

func (c *writerCluster) rotate(vault, path string, options map[string]string) {
	must(c.Engineer.Rotations().Set(c.ctx, &hizov1.SetRotationRequest{
		Vault: vault, Path: path, Target: "generated", EverySeconds: 86400, Options: options,
	}))
}

// refer sets a variable of the pipeline VAULT/NAME, which it creates if necessary.
func (c *writerCluster) refer(pipeline, reference string) error {
	vault, n, _ := strings.Cut(pipeline, "/")
	_, _ = c.Engineer.Pipelines().CreatePipeline(c.ctx, &hizov1.CreatePipelineRequest{Vault: vault, Name: n})
	v := &hizov1.PipelineVariable{Name: "X", Reference: reference}
	if strings.Contains(reference, "#*") {
		v.Name = "*"
	}
	_, err := c.Engineer.Pipelines().SetVariables(c.ctx,
		&hizov1.SetVariablesRequest{Vault: vault, Name: n, Set: []*hizov1.PipelineVariable{v}})
	return err
}

// changes returns a call for each method that changes the secret a/PATH. Calls that create a
// version set the field named `field`.
func (c *writerCluster) changes(as *apitest.Session, path, field string) map[string]func() error {
	s, fields := as.Secrets(), map[string][]byte{field: []byte("new")}
	versions := &hizov1.ChangeVersionsRequest{Vault: "a", Path: path, Versions: []uint32{1}}
	return map[string]func() error{
		"Put": func() error {
			return errorOf(s.Put(c.ctx,
				&hizov1.PutRequest{Vault: "a", Path: path, Fields: fields}))
		},
		"Update": func() error {
			return errorOf(s.Update(c.ctx, &hizov1.UpdateRequest{Vault: "a", Path: path, Set: fields}))
		},
		"PutMetadata": func() error {
			return errorOf(s.PutMetadata(c.ctx, &hizov1.PutMetadataRequest{Vault: "a", Path: path, Replace: true}))
		},
		"Delete":   func() error { return errorOf(s.Delete(c.ctx, versions)) },
		"Undelete": func() error { return errorOf(s.Undelete(c.ctx, versions)) },
		"Destroy":  func() error { return errorOf(s.Destroy(c.ctx, versions)) },
		"Purge":    func() error { return errorOf(s.Purge(c.ctx, &hizov1.PurgeRequest{Vault: "a", Path: path})) },
	}
}

func wantWriterDenied(t *testing.T, what string, err error, why string) {
	t.Helper()
	if apitest.Reason(err) != hizov1.ReasonPermissionDenied || !strings.Contains(err.Error(), why) {
		t.Errorf("%s: got %v, want a denial with %q", what, err, why)
	}
}

func TestWriterCannotChangeWhatTheClusterUses(t *testing.T) {
	t.Parallel()
	c := startWriterCluster(t)
	methods := (&hizov1.PutRequest{}).ProtoReflect().Descriptor().ParentFile().Services().ByName("SecretService").Methods()
	for i := range methods.Len() {
		m := methods.Get(i)
		level := m.Options().(*descriptorpb.MethodOptions).GetIdempotencyLevel()
		if level != descriptorpb.MethodOptions_NO_SIDE_EFFECTS && c.changes(c.writer, "", "")[string(m.Name())] == nil &&
			!slices.Contains([]string{"Reveal", "Inject", "Start", "Fields"}, string(m.Name())) {
			t.Errorf("%s may change a secret: use Service.change, and add it to writerCluster.changes", m.Name())
		}
	}
	uses := map[string]func(path string){
		"has a rotation": func(path string) { c.rotate("a", path, nil) },
		"admin secret of a rotation": func(path string) {
			c.rotate("a", path+"-user", map[string]string{"admin": "a/" + path})
		},
		"admin secret of a lease role": func(path string) {
			must(c.Engineer.Leases().PutRole(c.ctx, &hizov1.PutLeaseRoleRequest{
				Vault: "a", Name: path, Kind: "postgresql", Config: map[string]string{"host": "db"}, Admin: "a/" + path,
			}))
		},
	}
	n := 0
	fresh := func() string { n++; return fmt.Sprint("s", n) }
	stored := func() string { path := fresh(); c.Put("a", path, "password", "old"); return path }
	for why, use := range uses {
		for _, path := range []string{stored(), fresh()} {
			use(path)
			for method, change := range c.changes(c.writer, path, "password") {
				if method != "Undelete" {
					wantWriterDenied(t, method, change(), why)
				}
			}
			if err := c.changes(c.Engineer, path, "password")["Put"](); err != nil {
				t.Errorf("%s: a SecurityEngineer: %v", why, err)
			}
		}
		// The cluster starts using the secret after the Writer's change is authorized, but before
		// the change commits.
		for _, method := range []string{"Put", "Update", "PutMetadata", "Delete", "Destroy", "Purge"} {
			path := stored()
			c.meanwhile.Store(new(func() { use(path) }))
			wantWriterDenied(t, "concurrent "+method, c.changes(c.writer, path, "password")[method](), why)
			c.meanwhile.Store(nil)
		}
	}

	// The Writer can make these changes to other secrets, even while another team makes changes.
	c.Vault("b")
	attempts := 0
	c.meanwhile.Store(new(func() {
		attempts++
		c.rotate("b", "db", nil)
		_ = c.refer("b/p", "hizo://b/db#*")
	}))
	for method := range c.changes(c.writer, "", "") {
		attempts = 0
		if err := c.changes(c.writer, stored(), "password")[method](); method == "Undelete" {
			wantWriterDenied(t, method, err, "only the role SecurityEngineer")
		} else if err != nil || attempts != 1 {
			t.Errorf("%s: %v, after %d attempts", method, err, attempts)
		}
	}
	fsmtest.Check(t, c.Leader().Store())
}

func TestPath17_NewFieldDoesNotReachJobs(t *testing.T) {
	t.Parallel()
	c := startWriterCluster(t)
	c.Vault("b")
	c.Put("b", "db", "password", "old")
	c.Share("hizo://b/db", "a")
	for _, reference := range []string{"hizo://b/db#*", "hizo://b/db#*@1"} {
		wantWriterDenied(t, reference, c.refer("a/shared", reference), "#*")
	}

	for path, prepare := range map[string]func(changes map[string]func() error) error{
		"current":   func(map[string]func() error) error { return nil },
		"deleted":   func(changes map[string]func() error) error { return changes["Delete"]() },
		"destroyed": func(changes map[string]func() error) error { return changes["Destroy"]() },
		"purged":    func(changes map[string]func() error) error { return changes["Purge"]() },
		"replaced":  func(changes map[string]func() error) error { return changes["Put"]() },
	} {
		field := "HTTPS_PROXY" // only the current version counts, and only if it is readable
		if path == "current" {
			field = "https_proxy"
		}
		c.Put("a", path, field, "old")
		if err := c.refer("a/"+path, "hizo://a/"+path+"#*"); err != nil {
			t.Fatal(err)
		}
		if err := prepare(c.changes(c.Engineer, path, "password")); err != nil {
			t.Fatal(err)
		}
		for _, method := range []string{"Put", "Update"} {
			wantWriterDenied(t, path+" "+method, c.changes(c.writer, path, "HTTPS_PROXY")[method](), "#*")
		}
	}
	must(0, c.refer("a/pinned", "hizo://a/pinned#*@1"))
	wantWriterDenied(t, "pinned", c.changes(c.writer, "pinned", "HTTPS_PROXY")["Put"](), "#*")

	c.Put("a", "named", "password", "old")
	must(0, c.refer("a/named", "hizo://a/named#password"))
	for _, method := range []string{"Put", "Update"} {
		must(0, c.changes(c.writer, "current", "https_proxy")[method]())
		must(0, c.changes(c.writer, "named", "new_by_"+method)[method]())

		late := "late-" + strings.ToLower(method)
		c.Put("a", late, "password", "old")
		c.meanwhile.Store(new(func() { _ = c.refer("a/"+late, "hizo://a/"+late+"#*") }))
		wantWriterDenied(t, "concurrent #*", c.changes(c.writer, late, "HTTPS_PROXY")[method](), "#*")
		c.meanwhile.Store(nil)
	}

	// If a field is removed after the Writer's change is authorized but before it commits, the
	// change must not restore the field.
	c.meanwhile.Store(new(func() {
		c.meanwhile.Store(nil)
		must(c.Leader().Propose(c.ctx, fsm.Command{
			Principal: "user/alice", Body: &fsm.SecretDelete{Vault: "a", Path: "current"},
			Audits: []fsm.Audit{{Action: "delete", Resource: "a/current", Decision: fsm.Allowed}},
		}))
	}))
	wantWriterDenied(t, "concurrent removal", c.changes(c.writer, "current", "https_proxy")["Put"](), "#*")
}

func TestWriterLearnsNoValue(t *testing.T) {
	t.Parallel()
	c := startWriterCluster(t)
	s := c.writer.Secrets()
	// responses stores "right", and returns the responses to all requests that contain a guess.
	responses := func(path, guess string) string {
		put := func(value string, cas *uint32) string {
			out, err := s.Put(c.ctx, &hizov1.PutRequest{
				Vault: "a", Path: path, Fields: map[string][]byte{"k": []byte(value)}, Cas: cas, RetryKey: "key",
				RejectDroppedFields: true,
			})
			return fmt.Sprintln(out.GetVersion(), err)
		}
		text := put("right", new(uint32)) + put(guess, new(uint32)) + put(guess, nil) + put("right", nil)
		out, err := s.Update(c.ctx, &hizov1.UpdateRequest{
			Vault: "a", Path: path, Set: map[string][]byte{"k": []byte(guess)},
		})
		return strings.ReplaceAll(text+fmt.Sprintln(out.GetVersion(), err), path, "")
	}
	if right, wrong := responses("path1", "right"), responses("path2", "wrong"); right != wrong ||
		!strings.HasSuffix(right, "4 <nil>\n") {
		t.Errorf("a right guess:\n%sa wrong guess:\n%s", right, wrong)
	}

	_, err := s.Reveal(c.ctx, &hizov1.RevealRequest{Vault: "a", Path: "path1"})
	wantWriterDenied(t, "reveal", err, "reveal")
	_, err = s.Fields(c.ctx, &hizov1.FieldsRequest{
		Compare: true, Refs: []*hizov1.FieldsRequest_Ref{{Vault: "a", Path: "path1"}, {Vault: "a", Path: "path2"}},
	})
	wantWriterDenied(t, "compare", err, "reveal")
	rollback := &hizov1.UpdateRequest{Vault: "a", Path: "path1", FromVersion: 1}
	_, err = s.Update(c.ctx, rollback)
	wantWriterDenied(t, "rollback", err, "rollback")
	must(c.Engineer.Secrets().Update(c.ctx, rollback))
}

func TestWriterWithPaths(t *testing.T) {
	t.Parallel()
	c := startWriterCluster(t)
	lena, wanda := c.Team("a", "lena"), c.User("wanda")
	for _, path := range strings.Fields("keys keys/a keys/b/c keys-2 keys2/a other x/y x/z") {
		c.Put("a", path, "token", "v")
	}
	c.Vault("b")
	c.Share("hizo://a/keys/a", "b")
	c.Vault("c")
	c.Share("hizo://a/other", "c")
	must(c.Engineer.Upstreams().PutUpstream(c.ctx, &hizov1.PutUpstreamRequest{
		Vault: "a", Name: "api", Kind: "http", Secret: "a/keys/a",
		Options: map[string]string{"url": "https://api.example", "allow": "GET /models"},
	}))
	for pipeline, reference := range map[string]string{
		"a/direct": "hizo://a/keys#k", "a/all": "hizo://a/keys/new#*", "a/text": "x{hizo://a/keys/b/c#k}",
		"a/proxy": "hizo-connect://a/api", "a/sibling": "hizo://a/keys-2#k", "b/theirs": "hizo://a/keys/a#k",
		"c/other": "hizo://a/other#k",
	} {
		must(0, c.refer(pipeline, reference))
	}
	role := &hizov1.RoleRequest{Role: "Writer", Name: "wanda", Vault: "a", Path: "keys"}
	for as, foreign := range map[*apitest.Session]string{lena: "b/*", c.Engineer: "b/theirs"} {
		_, _ = as.Identities().RevokeRole(c.ctx, role)
		got := must(as.Identities().GrantRole(c.ctx, role)).GetPipelines()
		if want := []string{"a/all", "a/direct", "a/proxy", "a/text", foreign}; !slices.Equal(got, want) {
			t.Errorf("%s: the pipelines affected are %v, want %v", as.Principal, got, want)
		}
	}
	for _, role.Path = range []string{"keys/b", "x/y"} {
		must(lena.Identities().GrantRole(c.ctx, role))
	}

	for prefix, want := range map[string]string{
		"": "keys keys/a keys/b/c x/y", "ke": "keys keys/a keys/b/c", "keys": "keys keys/a keys/b/c",
		"keys/": "keys/a keys/b/c", "keys/b": "keys/b/c", "x/": "x/y",
	} {
		var got []string
		for req, more := (&hizov1.ListSecretsRequest{Vault: "a", Prefix: prefix, Limit: 1}), true; more; {
			page := must(wanda.Secrets().List(c.ctx, req))
			req.After, more = page.GetItems()[0].GetPath(), page.GetMore()
			got = append(got, req.After)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("prefix %q: got %v, want %s", prefix, got, want)
		}
	}
	for _, path := range []string{"keys-2", "keys2/a", "x/z", "other"} {
		_, err := wanda.Secrets().List(c.ctx, &hizov1.ListSecretsRequest{Vault: "a", Prefix: path})
		wantWriterDenied(t, "list "+path, err, "")
		wantWriterDenied(t, "put "+path, c.changes(wanda, path, "k")["Put"](), "")
	}
	must(0, c.changes(wanda, "keys/b/d", "k")["Put"]())
	wantWriterDenied(t, "put elsewhere", c.changes(wanda, "other", "k")["Put"](), "covers only keys, keys/b, x/y")

	if left := must(lena.Identities().RevokeRole(c.ctx, role)); fmt.Sprint(left.Roles, left.WriterPaths) != "[] [keys keys/b]" {
		t.Errorf("after revoking one path: %v", left)
	}
	role.Path = ""
	must(lena.Identities().RevokeRole(c.ctx, role))
	wantWriterDenied(t, "put without the role", c.changes(wanda, "keys/b/d", "k")["Put"](), "")
}

// A pipeline keeps its reference when the share is removed. The agent's calls must not use that
// reference to look into the other vault.
func TestAgentCallsAfterShareRemoval(t *testing.T) {
	t.Parallel()
	c := startWriterCluster(t)
	c.Vault("b")
	c.Put("b", "db", "k", "v")
	c.Share("hizo://b/db", "a")
	must(0, c.refer("a/p", "hizo://b/db#k"))
	must(c.Engineer.Pipelines().SetIdentities(c.ctx,
		&hizov1.SetIdentitiesRequest{Vault: "a", Name: "p", Add: []string{"a/writer"}}))
	ask := func(w *hizov1.InjectRequest_Whole) string {
		out, err := c.writer.Secrets().Inject(c.ctx, &hizov1.InjectRequest{Whole: w})
		return fmt.Sprint(out.GetWhole().GetPaths(), err)
	}
	list := &hizov1.InjectRequest_Whole{Vault: "b", Describe: true}
	first := &hizov1.InjectRequest_Whole{Vault: "b", Path: "db", Version: 1}
	if got := ask(list); got != "[db] <nil>" {
		t.Errorf("with the share: %s", got)
	}
	must(c.Engineer.Vaults().RemoveShare(c.ctx, &hizov1.ShareRequest{Resource: "hizo://b/db", With: "a"}))
	before := ask(list) + ask(first)
	must(c.Engineer.Secrets().Purge(c.ctx, &hizov1.PurgeRequest{Vault: "b", Path: "db"}))
	if after := ask(list) + ask(first); before != after {
		t.Errorf("while the secret exists: %s\nafterward: %s", before, after)
	}
}
