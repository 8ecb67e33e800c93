package run

import (
	"context"
	"errors"
	"maps"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/hizo/hizo/cmd/hizo/internal/agent/sockapi"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/contexts"
	"github.com/hizo/hizo/cmd/hizo/internal/runsocket"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

const loginAgain = "pass --no-socket to log in again"

// hasLogin reports whether this run was given a login of its own.
func (c *Cmd) hasLogin(s *cli.Session) bool {
	return c.HasFlags() || s.Flags.TokenFile != "" || values.Identity(values.WorkloadTokenFile) != ""
}

// nested returns a source that asks the enclosing run. It returns nil if there is none, or if this
// run logs in by itself.
func (c *Cmd) nested(s *cli.Session, wants values.Job) (*values.Cluster, error) {
	path := runsocket.Enclosing()
	switch {
	case c.hasLogin(s):
		return nil, nil
	case path == "" || !c.usesSocket():
		return nil, nil
	case wants.Consumer || len(c.IDToken) > 0:
		return nil, errors.New("inside another `hizo run`, --hold, --watch and --id-token need a login: pass them to the outer run, or pass --token-file")
	}
	if err := runsocket.CheckCluster(s, loginAgain); err != nil {
		return nil, err
	}
	req := sockapi.Request{Inherit: wants.Pipeline}
	overrides := url.Values{}
	if wants.Pipeline {
		overrides = runsocket.Overrides()
		if c.Pipeline.given || s.Pipeline != "" {
			req.Pipeline = &s.Pipeline
		}
	}
	for _, w := range wants.Wants {
		overrides.Del(w.Name)
		req.Variables = append(req.Variables, sockapi.Variable{Name: w.Name, Text: w.Text()})
	}
	for _, key := range slices.Sorted(maps.Keys(overrides)) {
		if text := overrides.Get(key); text != "" {
			overrides.Del(key)
			req.Variables = append(req.Variables, sockapi.Variable{Name: key, Text: text})
		}
	}
	source := values.NewCluster(wants, nil, s.Note)
	source.Outer = func(ctx context.Context) (*values.Set, error) {
		set, err := runsocket.Resolve(ctx, path, req)
		if err != nil {
			return nil, err
		}
		return set.Only(func(key string) bool { return !overrides.Has(key) }), nil
	}
	return source, nil
}

// overrides returns the value of runsocket.OverridesVariable for the command of a nested run.
func (j *runJob) overrides() string {
	overrides := runsocket.Overrides()
	for _, v := range j.vars {
		overrides.Set(v.name, "")
		if v.want != nil && v.as == asVariable {
			overrides.Set(v.name, v.want.Text())
		}
	}
	if len(overrides.Encode()) > values.MaxVariable/2 { // the names alone still protect the command's values
		for key := range overrides {
			overrides.Set(key, "")
		}
	}
	return overrides.Encode()
}

// describeCluster records the run's cluster for CheckCluster. A flag of this run replaces the
// inherited variable that it overrides, which would otherwise name another cluster.
func (k *jobSocket) describeCluster() error {
	cfg, err := k.session.Config()
	if err != nil {
		return err
	}
	flags := *k.session.Flags
	if st, err := os.Stat(flags.CACert); err == nil && !st.Mode().IsRegular() {
		flags.CACert = "" // the command cannot read a pipe again
	}
	for key, value := range map[string]string{
		"HIZO_CONTEXT": flags.Context, "HIZO_CACERT": flags.CACert, "HIZO_ADDRS": strings.Join(flags.Addrs, ","),
	} {
		if old := k.job.getenv(key); old != "" && old != value {
			k.job.inherit(key, value)
		}
	}
	cluster := runsocket.Cluster{Addrs: cfg.Addrs, CA: string(cfg.CA), Context: flags.Context}
	if chosen, _ := k.session.Select(); chosen.Context != nil && !k.cmd.hasLogin(k.session) {
		cluster.Context = chosen.Context.Name
	}
	if p, _ := contexts.FindProject(); p != nil {
		cluster.Project = p.Cluster
	}
	return k.socket.Describe(cluster)
}
