package joblogin

import (
	"context"
	"os"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// Shared is the login of a run, in a form that another process can use. It is secret.
type Shared struct {
	Addrs    []string
	CA       []byte
	Pipeline string
	Environ  []string // holds HTTPS_PROXY, for example
	// Token is the run's token. It is never replaced, so a later login cannot change the identity.
	Token string
	// Job is set if the run has started without a token (see Job.Start). The token is then
	// requested on first use, with these flags.
	Job   *Job
	Flags cli.Globals
}

// HasFlags reports whether a login flag is given.
func (c *Job) HasFlags() bool { return c.LoginWorkload != "" || c.Cert != "" || c.Given() }

// Private reports whether this process has logged in by itself, instead of using a token file.
func (c *Job) Private() bool { return c.tokens != nil }

// repeatable reports whether the credential can be expected to be available later. A pipe is read
// once, and GitLab does not replace its token. The cluster knows which credentials it accepts once.
func (c *Job) repeatable() bool {
	return c.GitLab == "" && c.WorkloadToken != "-" && !isPipe(c.WorkloadToken) && !isPipe(c.Key)
}

func isPipe(path string) bool {
	st, err := os.Stat(path)
	return err == nil && !st.Mode().IsRegular() || strings.HasPrefix(path, "/dev/fd/") ||
		strings.HasPrefix(path, "/proc/self/") || path == "/dev/stdin"
}

// Share returns the login that the session has used.
func (c *Job) Share(s *cli.Session) (Shared, error) {
	cfg, err := s.Config()
	if err != nil {
		return Shared{}, err
	}
	out := Shared{Addrs: cfg.Addrs, CA: cfg.CA, Pipeline: cfg.Pipeline, Environ: os.Environ()}
	switch st, statErr := os.Stat(s.Flags.TokenFile); {
	case c.tokens != nil && !c.tokens.loggedIn.Load():
		out.Job, out.Flags = c, *s.Flags
	case c.tokens != nil || statErr != nil || st.Mode().IsRegular(): // reading a pipe again could block
		out.Token, _ = s.Client.CurrentToken(s.Ctx) // without a token, each request reports client.ErrNoToken
	}
	return out, nil
}

// Connect returns a client, and a function that keeps its token valid until the context is done.
// It sets the environment of this process. If l.Job is set, it also changes the session.
func (l Shared) Connect(s *cli.Session) (*client.Client, func(context.Context), error) {
	for _, entry := range l.Environ {
		key, value, _ := strings.Cut(entry, "=")
		_ = os.Setenv(key, value) // only a malformed entry fails
	}
	if l.Job == nil {
		cl, err := client.New(client.Config{
			Addrs: l.Addrs, CA: l.CA, Pipeline: l.Pipeline, Token: client.Token(l.Token), QueueTimeout: queueTimeout,
		})
		return cl, func(ctx context.Context) {
			values.KeepToken(ctx, cl.Auth(), func(string, ...any) {}, make(chan struct{}))
		}, err
	}
	*s.Flags, s.Pipeline = l.Flags, l.Pipeline
	s.UseCA(l.CA)
	cl, err := l.Job.newClient(s)
	return cl, l.Job.KeepQuietly, err
}

// KeepQuietly is like KeepAlive, but blocks and prints nothing. It requires a Private login.
func (c *Job) KeepQuietly(ctx context.Context) {
	if !c.tokens.kept.Load() {
		c.tokens.keepAlive(ctx, func(string, ...any) {})
	}
}
