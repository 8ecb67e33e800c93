package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/contexts"
)

// Selection is the cluster that a command uses.
type Selection struct {
	Context *contexts.Context // nil if the user has no context for the cluster
	Project *contexts.Project // the project file, if it selected the cluster
}

// ErrUnknownCluster means that the project file names a cluster for which the user has no context.
var ErrUnknownCluster = errors.New("you have not logged in to that cluster: run `hizo login`")

// Store returns the user's contexts. The store is empty if the user has no configuration directory.
func Store() contexts.Store {
	store, _ := contexts.UserStore()
	return store
}

// Select chooses the cluster. The first of these decides: --context; --cacert; --addrs; the project
// file; the default context. With ErrUnknownCluster, the result still has the project file.
func (s *Session) Select() (Selection, error) {
	s.selectOnce.Do(func() { s.selection, s.selectErr = s.choose() })
	return s.selection, s.selectErr
}

func (s *Session) choose() (Selection, error) {
	store, flags := Store(), s.Flags
	var ca []byte
	if flags.CACert != "" {
		var err error
		if ca, err = s.ReadCA(); err != nil {
			return Selection{}, err
		}
	}
	switch {
	case flags.Context != "":
		c, err := store.Get(flags.Context)
		if err == nil && ca != nil && !c.HasCA(ca) {
			return Selection{}, fmt.Errorf("the context %s has another CA than %s: unset HIZO_CACERT and HIZO_ADDRS", c.Name, flags.CACert)
		}
		return Selection{Context: c}, err
	case flags.CACert != "":
		return Selection{Context: store.Find(func(c *contexts.Context) bool { return c.HasCA(ca) })}, nil
	case len(flags.Addrs) > 0:
		// Other contexts may come from a project file, which can pair any address with its own CA.
		found := store.Find(func(c *contexts.Context) bool { return c.Current && c.HasAddr(flags.Addrs) })
		return Selection{Context: found}, nil
	}
	p, err := s.project()
	if err != nil {
		return Selection{}, err
	}
	if p == nil || p.Cluster == "" {
		return Selection{Context: store.Find(func(c *contexts.Context) bool { return c.Current })}, nil
	}
	c, err := store.ForProject(p)
	if c == nil && err == nil {
		err = fmt.Errorf("%s names the cluster %s, and %w", p.Path, p.Cluster, ErrUnknownCluster)
	}
	return Selection{Context: c, Project: p}, err
}

// project returns the project file, or nil. At the file's first use, it prints what the file names.
func (s *Session) project() (*contexts.Project, error) {
	s.projectOnce.Do(func() {
		p, err := contexts.FindProject()
		s.projectFile, s.projectErr = p, err
		if p == nil || s.Quiet || !Store().FirstUse(p) {
			return
		}
		// The file can name any address, and may have chosen the context's name at the first login.
		selected := ""
		if c, _ := Store().ForProject(p); c != nil && p.Cluster != "" {
			selected = "; it selects the context " + c.Name + " at " + strings.Join(c.Addrs, ",")
		}
		if p.Cluster != "" && (s.Flags.Context != "" || s.Flags.CACert != "" || len(s.Flags.Addrs) > 0) {
			selected += "; your flags or variables override the cluster"
		}
		s.Note("hizo: %s names the cluster %s and the pipeline %s%s",
			p.Path, cmp.Or(p.Cluster, "(none)"), cmp.Or(p.Pipeline, "(none)"), selected)
	})
	return s.projectFile, s.projectErr
}

// DefaultPipeline returns the pipeline in HIZO_PIPELINE, else the one in the project file, else "".
// It ignores the project file if ownLogin is true, because a job that logs in as a workload has its
// own pipeline.
func (s *Session) DefaultPipeline(ownLogin bool) (string, error) {
	if pipeline := os.Getenv("HIZO_PIPELINE"); pipeline != "" {
		if _, err := name.ParsePipeline(pipeline); err != nil {
			return "", fmt.Errorf("HIZO_PIPELINE: %w", err)
		}
		return pipeline, nil
	}
	if ownLogin {
		return "", nil
	}
	p, err := s.project()
	if p == nil {
		return "", err
	}
	return p.Pipeline, nil
}

// CredentialConfig is Config for a command that sends a credential from outside the context, such
// as a JWT or a key share. Hizo cannot tell which cluster such a credential is for, so
// CredentialConfig fails if the project file selects another cluster than the default context.
func (s *Session) CredentialConfig() (client.Config, error) {
	if err := s.checkNotRedirected(); err != nil {
		return client.Config{}, err
	}
	return s.Config()
}

func (s *Session) checkNotRedirected() error {
	chosen, err := s.Select()
	if p := chosen.Project; p != nil && (chosen.Context == nil || !chosen.Context.Current) {
		return fmt.Errorf("%s names the cluster %s, but a project file cannot choose where a token file or another credential goes: use --context, or set HIZO_ADDRS and HIZO_CACERT", p.Path, p.Cluster)
	}
	return err
}

// renewLogin extends a person's login in the selected context, if half of its lifetime has passed.
// It ignores failures: the command reports them itself, and the next command tries again.
func (s *Session) renewLogin(cfg client.Config) {
	c := s.selection.Context
	if c == nil || s.Flags.TokenFile != "" {
		return
	}
	ttl := c.RenewalDue()
	if ttl == 0 {
		return
	}
	cfg.Sending = nil // if the command is interrupted, the renewal is not one of its changes
	cl, err := client.New(cfg)
	if err != nil {
		return
	}
	defer cl.Close()
	ctx, cancel := context.WithTimeout(s.Ctx, cmp.Or(s.Flags.Timeout, 10*time.Second))
	defer cancel()
	if _, err := cl.Auth().Renew(ctx, &hizov1.RenewRequest{TtlSeconds: int64(ttl / time.Second)}); err == nil {
		_ = c.SetRenewal(ttl, time.Now().Add(ttl))
	}
}
