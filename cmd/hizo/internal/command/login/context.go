package login

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/contexts"
)

// workingDay is the default lifetime of a person's token. It is also the limit for SSO logins.
const workingDay = 8 * time.Hour

// target is the cluster to log in to.
type target struct {
	cli.Selection
	cfg  client.Config
	name string // name of the context to save; "" derives one from the address
	save bool   // whether to save a context
}

// target chooses the cluster. Unlike other commands, login accepts a --context that does not exist
// yet, and a project file that names an unknown cluster.
func (c *Cmd) target(s *cli.Session) (*target, error) {
	t := &target{name: s.Flags.Context, save: s.Flags.TokenFile == "" || s.Flags.Context != ""}
	if t.name != "" {
		if err := contexts.CheckName(t.name); err != nil {
			return nil, err
		}
		if _, err := cli.Store().Get(t.name); err != nil || len(s.Flags.Addrs) > 0 && s.Flags.CACert != "" {
			s.Flags.Context = "" // the other settings define the context
		}
	}
	var err error
	t.Selection, err = s.Select()
	switch {
	case c.Given() || c.Workload != "" || c.Cert != "":
		t.cfg, err = s.CredentialConfig()
	case errors.Is(err, cli.ErrUnknownCluster) && s.Flags.TokenFile == "":
		// With a token file, Config rejects the cluster, because login sends that file's old token.
		t.cfg, err = c.trust(s, t.Project)
	default:
		t.cfg, err = s.Config()
		if err == nil && t.Project != nil {
			s.Note("logging in to %s (context %s)", strings.Join(t.cfg.Addrs, ","), t.Context.Name)
		}
	}
	if t.name == "" && t.Context != nil {
		t.name = t.Context.Name
	}
	return t, err
}

// trust asks the user to accept the unknown cluster that a project file names.
func (c *Cmd) trust(s *cli.Session, p *contexts.Project) (client.Config, error) {
	if p.Addrs() == nil || p.CA == nil {
		return client.Config{}, fmt.Errorf("%s names the cluster %s, but not both its address and its CA: log in once with --addrs and --cacert, and with --context for a name", p.Path, p.Cluster)
	}
	s.Note("%s names a cluster that you have not used before:", p.Path)
	s.Note("  address     %s", p.Cluster)
	s.Note("  CA SHA-256  %s", contexts.Fingerprint(p.CA))
	err := s.Confirm("This cluster will receive your password. Check its address and CA with a colleague (`hizo context list`).", c.Yes)
	return s.ConfigFor(p.Addrs(), p.CA), err
}

// chooseMethod sets the login method if no flag did. It repeats the method of the context's last
// login, or asks.
func (c *Cmd) chooseMethod(s *cli.Session, t *target) error {
	known := false
	if t.Context != nil {
		c.User, known = t.Context.User()
	}
	switch {
	case known && c.User != "":
		s.Note("logging in as %s; use --user for another user", c.User)
	case known:
	case !s.Interactive():
		return errNoMethod
	default:
		var err error
		if c.User, err = s.ReadLine("User name (leave empty for single sign-on):"); err != nil {
			return err
		}
	}
	c.SSO = c.User == ""
	return nil
}

// ttl returns the token lifetime to request, in seconds. 0 selects the server's default.
func (c *Cmd) ttl() int64 {
	if c.SSO || c.User != "" {
		return cmp.Or(c.TTL.Seconds(), int64(workingDay/time.Second))
	}
	return c.TTL.Seconds()
}

// offerDefault makes saved the default context if there is none, and if the user gave its address.
// Token files, JWTs and key shares go to the default context, so a project file must never set it.
func offerDefault(s *cli.Session, t *target, store contexts.Store, saved *contexts.Context) error {
	current := store.Find(func(c *contexts.Context) bool { return c.Current })
	if current == nil && t.Project == nil && len(s.Flags.Addrs) > 0 {
		return store.Use(saved)
	}
	if current == nil || current.Name != saved.Name {
		s.Note("to use this context outside projects too: hizo context use %s", saved.Name)
	}
	return nil
}

// saveContext saves the cluster as a context, and returns the path for the token.
func (c *Cmd) saveContext(s *cli.Session, t *target, login *hizov1.LoginResponse) (string, error) {
	if !t.save {
		return s.Flags.TokenFile, nil
	}
	store, err := contexts.UserStore()
	if err != nil {
		return "", err
	}
	saved, err := store.Save(t.name, t.cfg.Addrs, t.cfg.CA)
	if err != nil {
		return "", err
	}
	if t.Context == nil || t.Context.Name != saved.Name {
		s.Note("saved the address and the CA as the context %s", saved.Name)
	}
	err = offerDefault(s, t, store, saved)
	if s.Flags.TokenFile != "" {
		return s.Flags.TokenFile, err
	}
	if c.SSO || c.User != "" {
		err = errors.Join(err, saved.SetUser(c.User))
	}
	var ttl time.Duration
	if strings.HasPrefix(login.GetPrincipal(), "user/") {
		ttl = cmp.Or(time.Duration(c.TTL.Seconds())*time.Second, workingDay)
	}
	return saved.TokenFile(), errors.Join(err, saved.SetRenewal(ttl, time.Unix(login.GetExpiresUnix(), 0)))
}
