package main

import (
	"bytes"
	"cmp"
	"flag"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/generated"
)

var pasteCanaries = flag.Bool("pasted", false, "paste a canary into every argument and flag")

// storedInput lists the arguments and flags whose text is meant to be stored, as COMMAND INPUT, or
// as INPUT for all commands.
var storedInput = []string{
	"--reason", "--execution",
	// names that are being created
	"vault create <name>", "user create <name>", "auth issuer put <name>", "cluster join-token --node",
	// settings and grants
	"rotation set --field", "auth issuer put --audience", "auth id-token allow <audience>",
	"secret annotate --owner", "secret annotate --description",
}

// notPasted lists the commands that get no canary, with the reason.
var notPasted = map[string]string{
	"cluster seal": "ends the test's cluster",
	"logout":       "ends the test's login",
}

// validInput holds text for the required arguments and flags, as "COMMAND NAME" or NAME. Without
// it, a command would fail before it sends the canary anywhere.
var validInput = map[string]string{
	"vault/path": "ml/db", "vault/name": "ml/app", "vault/role": "ml/db", "vault/upstream": "ml/db", "vault": "ml",
	"pipeline": "ml/app", "workload": "ml/app", "user": "bob", "name": "bob", "principal": "user/bob",
	"role": "PipelineOwner", "action": "reveal", "resource": "ml/db", "kind": "postgresql", "admin": "ml/db",
	"version": "9", "offline": "1h", "threshold": "1", "sequence": "1", "from": "1", "command": "true",
	"fingerprint": strings.Repeat("ab", 32), "auth binding put name": "ml/app",
}

// moreFlags holds flags that a command needs, although its grammar does not require them.
var moreFlags = map[string]string{
	"user create": "--no-password", "login": "--password-stdin", "auth issuer put": "--github",
}

// paste is a command line with a canary in one argument or flag.
type paste struct {
	command, input string
	args           []string
}

// pastes returns a paste for each argument and flag of a command and of its subcommands.
func pastes(n *kong.Node, canaries *apitest.Canaries, list []paste) []paste {
	for _, child := range n.Children {
		if !child.Hidden && notPasted[child.Path()] == "" {
			list = pastes(child, canaries, list)
		}
	}
	if len(n.Children) > 0 {
		return list
	}
	values, flags := slices.Clone(n.Positional), n.Flags
	if n.Path() == "whoami" { // one command stands for all in the global flags
		flags = slices.Concat(flags, n.Parent.Flags)
	}
	for _, f := range flags {
		if !f.IsBool() {
			values = append(values, f.Value)
		}
	}
	for _, pasted := range values {
		p := paste{command: n.Path(), input: pasted.ShortSummary()}
		p.args = strings.Fields(n.Path() + " " + moreFlags[n.Path()])
		if slices.ContainsFunc(flags, func(f *kong.Flag) bool { return f.Name == "yes" }) {
			p.args = append(p.args, "--yes")
		}
		var positional []string
		for _, v := range values {
			text := cmp.Or(validInput[n.Path()+" "+v.Name], validInput[v.Name], "x")
			if v == pasted {
				text = canaries.New()
			} else if !v.Required && (v.Flag != nil || pasted.Flag != nil || v.Position > pasted.Position) {
				continue
			}
			if v.Flag != nil {
				p.args = append(p.args, "--"+v.Name+"="+text)
			} else {
				positional = append(positional, text)
			}
		}
		p.args = append(p.args, positional...)
		list = append(list, p)
	}
	return list
}

// TestPastedValuesAreNotStored pastes a canary into every argument and flag of every command.
// It then searches the errors, the audit log with its encrypted parts, and the node's log and files.
func TestPastedValuesAreNotStored(t *testing.T) {
	if !*pasteCanaries {
		t.Skip("starts hundreds of processes: run make e2e SUITE=pasted")
	}
	t.Parallel()
	canaries := apitest.NewCanaries(t)
	r := newReader(t, false, func(o *apitest.Options) {
		canaries.Configure(o)
		configure := o.Configure
		o.Configure = func(c *api.Config) {
			configure(c)
			c.Rotations = rotate.New(rotate.Config{Targets: map[string]target.Target{"generated": generated.New()}})
		}
	})
	r.prepare(`hizo vault create ml; hizo secret put ml/db password=x; hizo pipeline create ml/app
		hizo workload create ml/app; hizo user create bob --no-password
		hizo rotation set ml/db --target generated --every 720h`)
	parser, err := newParser(&grammar{})
	r.must(err)
	list := pastes(parser.Model.Node, canaries, nil)

	node := r.cluster.Leader()
	for _, p := range list {
		var stderr bytes.Buffer
		cmd, records := exec.CommandContext(t.Context(), "hizo", p.args...), node.Store().AuditSize()
		cmd.Dir, cmd.Env, cmd.Stderr = r.dir, append(r.env, "VISUAL=true", "EDITOR=true"), &stderr
		cmd.Stdin = strings.NewReader(apitest.Password)
		r.must(cmd.Start())
		done := make(chan error, 1)
		go func() { done <- cmd.Wait() }()
		if p.command == "secret watch" { // it runs until it is stopped
			r.cluster.Await("the watch", func() bool { return len(done) > 0 || node.Store().AuditSize() > records })
			_ = cmd.Process.Kill()
		}
		if <-done != nil {
			canaries.Search("the error", stderr.Bytes())
		}
	}
	r.prepare("hizo secret list ml") // the login has lasted

	canaries.SearchCluster(r.cluster)

	unused := slices.Clone(storedInput)
	for i, p := range list {
		if len(canaries.Places(i)) == 0 {
			continue
		}
		excepts := func(e string) bool { return e == p.input || e == p.command+" "+p.input }
		if unused = slices.DeleteFunc(unused, excepts); !slices.ContainsFunc(storedInput, excepts) {
			t.Errorf("%s %s: the canary is in %s", p.command, p.input, strings.Join(canaries.Places(i), ", "))
		}
	}
	if len(unused) > 0 {
		t.Errorf("no canary of %q was found: the search fails, or storedInput is out of date", unused)
	}
}
