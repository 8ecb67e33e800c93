package joblogin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/slurm"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// queueTimeout is how long a job waits for a busy cluster when many jobs start at once.
const queueTimeout = 10 * time.Minute

// Job holds the login flags of commands that run in jobs. If none of the flags is set, the token
// file is used.
type Job struct {
	Federated
	LoginWorkload string `xor:"who" placeholder:"VAULT/NAME" help:"Log in as this workload with a one-time secret ID. The token stays in memory."`
	SecretIDFile  string `name:"secret-id-file" type:"path" placeholder:"FILE" help:"File with the secret ID for --login-workload."`
	Cert          string `xor:"who" and:"cert" type:"path" placeholder:"FILE" help:"Log in with a client certificate or an X.509-SVID (PEM). The login is repeated as needed while the certificate is valid. The token stays in memory."`
	Key           string `and:"cert" type:"path" placeholder:"FILE" help:"The certificate's private key (PEM)."`
	KeepIdentity  bool   `help:"Keep the job's GitHub, GitLab, Kubernetes or SPIFFE identity in the command's environment. The command can then log in as this workload."`

	// RetriesLogin is set by a caller that keeps retrying during an outage of the cluster. Connect
	// then succeeds even if the login fails because of an outage, and the next RPC tries the login
	// again.
	RetriesLogin bool `kong:"-"`

	// Shares is set by a caller that will call Share. The job then gets a token at its start if
	// it cannot get one later.
	Shares bool `kong:"-"`

	tokens *workloadTokens // token source, set when connecting; nil if the token file is used
}

// InheritedEnv returns the environment that a command inherits from this process.
func (c *Job) InheritedEnv() []string {
	return slurm.ExportAll(values.WithoutCredentials(os.Environ(), c.KeepIdentity, c.GitLab))
}

// Connect returns an authenticated client. If it has to log in, the token is kept only in memory,
// and later calls reuse the login's connection.
func (c *Job) Connect(s *cli.Session) (*client.Client, error) {
	cl, err := c.newClient(s)
	if err == nil && c.tokens != nil {
		if _, err = c.tokens.get(s.Ctx); c.RetriesLogin && client.IsOutage(err) {
			err = nil
		}
	}
	return cl, err
}

// LogsIn reports whether the job logs in by itself, instead of using the token file.
func (c *Job) LogsIn(s *cli.Session) bool {
	w := c.Federated // a copy, because FromEnvironment changes it
	return c.HasFlags() || w.FromEnvironment(s)
}

// newClient creates the session's client. If the job logs in by itself instead of using the token
// file, newClient also sets c.tokens.
func (c *Job) newClient(s *cli.Session) (*client.Client, error) {
	s.QueueTimeout = queueTimeout
	if !c.HasFlags() && !c.FromEnvironment(s) {
		if c.RejectCopies { // each request reads the file, so checkNoCopy would use up a pipe
			return nil, errors.New("--untrusted cannot protect a token file: log in from a pipe, as with --workload-token -")
		}
		return s.Connect()
	}
	cfg, err := s.CredentialConfig()
	if err != nil {
		return nil, err
	}
	c.tokens = &workloadTokens{now: time.Now}
	switch {
	case c.SPIFFE:
		err = c.byCertificate(s.Ctx, &cfg, fetchSVID)
	case c.Given():
		c.byJWT(s, cfg)
	case c.Cert != "":
		err = c.byCertificate(s.Ctx, &cfg, c.loadCertificate)
	default:
		err = c.bySecretID(s)
	}
	if err != nil {
		return nil, err
	}
	cfg.Token, cfg.DiscardToken = c.tokens.get, c.tokens.discard
	if s.Client, err = client.New(cfg); err != nil {
		return nil, err
	}
	c.tokens.auth = s.Client.Auth()
	return s.Client, nil
}

// byJWT logs in with a JWT. Each login reads the JWT again, because issuers such as Kubernetes
// rotate it.
func (c *Job) byJWT(s *cli.Session, cfg client.Config) {
	t := c.tokens
	read := func(ctx context.Context) (string, error) { return c.checkedToken(ctx, s, cfg) }
	if c.WorkloadToken == "-" { // read standard input now, before the command inherits it
		token, err := read(s.Ctx)
		read = func(context.Context) (string, error) {
			if t.token != "" {
				return "", errCredentialExhausted
			}
			return token, err
		}
	}
	t.credential = func(ctx context.Context) (*hizov1.StartRequest, error) {
		token, err := read(ctx)
		jwt := &hizov1.LoginTokenRequest{Token: token, Workload: c.As, ClientKey: NewClientKey()}
		return &hizov1.StartRequest{Login: &hizov1.StartRequest_Jwt{Jwt: jwt}}, err
	}
	t.login = func(ctx context.Context) (*hizov1.LoginResponse, error) {
		request, err := t.credential(ctx)
		if err != nil {
			return nil, err
		}
		return t.auth.LoginToken(ctx, request.GetJwt())
	}
}

// reloginMargin is how long before its token's maximum expiry a job logs in again with its secret
// ID. The margin is longer than the token refresh interval, so that at least one refresh happens
// within it.
const reloginMargin = 2 * time.Hour

var errCredentialExhausted = fmt.Errorf("%w: the credential of this job allows no further login", client.ErrNoToken)

// bySecretID logs in with a secret ID. Only this process can reuse the secret ID, because later
// logins must present the same random client key as the first login (see NewClientKey).
func (c *Job) bySecretID(s *cli.Session) error {
	workload := c.LoginWorkload
	if s.Pipeline != "" && !strings.Contains(workload, "/") { // only workloads of its vault can run a pipeline
		workload = name.VaultOf(s.Pipeline) + "/" + workload
	}
	request, err := secretIDRequest(s, workload, c.SecretIDFile, 0)
	if err == nil {
		err = c.checkNoCopy(request.GetSecretId())
	}
	if err != nil {
		return err
	}
	t := c.tokens
	t.needsValidToken = true
	t.credential = func(context.Context) (*hizov1.StartRequest, error) {
		return &hizov1.StartRequest{Login: &hizov1.StartRequest_SecretId{SecretId: request}}, nil
	}
	t.login = func(ctx context.Context) (*hizov1.LoginResponse, error) {
		request.ReplaceToken = t.token != ""
		if request.ReplaceToken && (t.credentialEnd <= t.maxExpiry || t.now().Add(reloginMargin).Unix() < t.maxExpiry) {
			return nil, errCredentialExhausted
		}
		return t.auth.LoginWorkload(ctx, request)
	}
	return nil
}

// WithSecretID logs in as a workload with a secret id.
func WithSecretID(
	ctx context.Context, s *cli.Session, cl *client.Client, workload, file string, ttl int64,
) (*hizov1.LoginResponse, error) {
	request, err := secretIDRequest(s, workload, file, ttl)
	if err != nil {
		return nil, err
	}
	return cl.Auth().LoginWorkload(ctx, request)
}

// secretIDRequest builds a login request with the secret ID from a file. If no file is given, it
// prompts for the secret ID.
func secretIDRequest(s *cli.Session, workload, file string, ttl int64) (*hizov1.LoginWorkloadRequest, error) {
	_, err := name.Workload(workload)
	if err != nil {
		return nil, err
	}
	var id []byte
	switch {
	case file != "":
		id, err = s.ReadSecretFile(file, "secret id")
	case s.Interactive():
		id, err = s.Ask("Secret id")
	default:
		err = errors.New("the secret id is missing: pass --secret-id-file FILE")
	}
	if err != nil {
		return nil, err
	}
	defer clear(id)
	return &hizov1.LoginWorkloadRequest{
		Workload: workload, SecretId: string(id), ClientKey: NewClientKey(), TtlSeconds: ttl,
	}, nil
}
