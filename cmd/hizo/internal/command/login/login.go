// Package login implements `hizo login`, `hizo logout` and `hizo whoami`.
package login

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/joblogin"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// Cmd is `hizo login`.
type Cmd struct {
	User          string `xor:"who" placeholder:"NAME" help:"Log in as a user, with a password."`
	PasswordStdin bool   `help:"Read the password from standard input."`

	SSO  bool `name:"sso" xor:"who" help:"Log in as a user with single sign-on (SSO). You get a code to enter in a browser on any machine."`
	Bind bool `help:"Bind your SSO account to your user on first login. Prompts for the one-time link, or reads it from standard input. Requires --sso."`

	Enroll   bool   `help:"Create the user that --user names. Requires a one-time enrollment code. Prompts for the code and a new password, or reads them as two lines from standard input."`
	CodeFile string `type:"path" placeholder:"FILE" help:"Read the enrollment code from a file."`

	Workload     cli.WorkloadName `xor:"who" placeholder:"VAULT/NAME" help:"Log in as a workload, with a one-time secret ID."`
	SecretIDFile string           `name:"secret-id-file" placeholder:"FILE" help:"Read the secret ID from a file, or from standard input for -."`

	joblogin.Federated

	Cert string `xor:"who" type:"path" placeholder:"FILE" help:"Log in with a client certificate or an X.509-SVID (PEM)."`
	Key  string `type:"path" placeholder:"FILE" help:"The certificate's private key (PEM)."`

	TTL cli.Duration `placeholder:"DURATION" help:"Requested lifetime of the token. Default: 8h for a person, whose commands renew it. The server enforces a maximum."`
	Yes bool         `help:"Trust the new cluster that .hizo.yaml names, without asking."`
}

func (c *Cmd) Run(s *cli.Session) error {
	if !c.hasMethod() {
		c.WorkloadToken = values.Identity(values.WorkloadTokenFile)
	}
	if err := c.check(); err != nil {
		return err
	}
	t, err := c.target(s)
	if err != nil && !c.hasMethod() && !s.Interactive() {
		return errors.Join(err, errNoMethod)
	}
	if err == nil && !c.hasMethod() {
		err = c.chooseMethod(s, t)
	}
	if err = cmp.Or(s.CheckSavedLogin(), err); err != nil {
		return err
	}
	cfg := t.cfg
	if c.Cert != "" {
		if cfg.Certificate, err = joblogin.LoadCertificate(c.Cert, c.Key); err != nil {
			return err
		}
	}
	path, before := s.Flags.TokenFile, ""
	if path == "" && t.Context != nil && t.Context.Name == t.name {
		path = t.Context.TokenFile()
	}
	cfg.Notice = func(text string) { s.Note("notice: %s", text) }
	if path != "" {
		before = currentPrincipal(s, t.cfg, path)
		cfg.Notice = s.NoticeOnce(path + ".notice")
	}
	response, err := c.login(s, cfg)
	if err != nil {
		return err
	}
	if path, err = c.saveContext(s, t, response); err != nil {
		return fmt.Errorf("you are logged in, but the context can't be saved (%w): set HIZO_TOKEN_FILE and log in again", err)
	}
	if before != "" && before != response.GetPrincipal() {
		s.Note("warning: this login replaces that of %s in %s, whose token stays valid until it expires: set HIZO_TOKEN_FILE or --context to keep several logins", before, path)
	}
	if err := cli.WritePrivate(path, []byte(response.GetToken()+"\n")); err != nil {
		return fmt.Errorf("you are logged in, but the token can't be written to %s (%w): make that file writable and log in again", path, err)
	}
	response.Token = "" // the token is saved in the token file and must not be printed
	return s.ShowLogin(response, nil)
}

// currentPrincipal returns the identity that owns the token in the file at path. It returns "" if
// there is no valid token, or if the cluster does not respond in time.
func currentPrincipal(s *cli.Session, cfg client.Config, path string) string {
	cfg.Token, cfg.Certificate = client.TokenFile(path), nil
	cl, err := client.New(cfg)
	if err != nil {
		return ""
	}
	defer cl.Close()
	ctx, cancel := context.WithTimeout(s.Ctx, 2*time.Second)
	defer cancel()
	me, _ := cl.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{})
	return me.GetPrincipal()
}

var errNoMethod = errors.New("specify how to log in: --user NAME, --sso, --workload VAULT/NAME, --cert FILE --key FILE, or as a workload --workload-token FILE, --kubernetes, --aws, --gcp, --azure, --github, --gitlab VARIABLE, --spiffe")

// hasMethod reports whether a flag says how to log in.
func (c *Cmd) hasMethod() bool {
	return c.SSO || c.User != "" || c.Workload != "" || c.Cert != "" || c.Given()
}

func (c *Cmd) check() error {
	switch {
	case c.Enroll && c.User == "":
		return errors.New("--enroll creates a user: name the user with --user NAME")
	case c.Bind && !c.SSO:
		return errors.New("--bind binds an account at the identity provider: add --sso")
	}
	return nil
}

// login logs in with the credential that the flags name.
func (c *Cmd) login(s *cli.Session, cfg client.Config) (*hizov1.LoginResponse, error) {
	ttl := c.ttl()
	if c.Given() {
		return c.Federated.Login(s.Ctx, s, cfg, ttl)
	}
	if cfg.Certificate != nil {
		return joblogin.WithCertificate(s.Ctx, cfg, c.As, ttl)
	}
	cl, err := client.New(cfg)
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	switch {
	case c.SSO:
		return c.bySSO(s, cl)
	case c.Enroll:
		return c.enroll(s, cl)
	case c.User != "":
		password, err := s.ReadPassword("Password", c.PasswordStdin, false)
		if err != nil {
			return nil, err
		}
		defer clear(password)
		return cl.Auth().Login(s.Ctx, &hizov1.LoginRequest{User: c.User, Password: password, TtlSeconds: ttl})
	}
	return joblogin.WithSecretID(s.Ctx, s, cl, string(c.Workload), c.SecretIDFile, ttl)
}

func (c *Cmd) enroll(s *cli.Session, cl *client.Client) (*hizov1.LoginResponse, error) {
	code, password, err := c.readEnrollment(s)
	if err != nil {
		return nil, err
	}
	defer clear(password)
	return cl.Auth().Enroll(s.Ctx, &hizov1.EnrollRequest{
		Code: string(code), User: c.User, Password: password, ClientKey: joblogin.NewClientKey(),
	})
}

// readEnrollment returns the enrollment code and the new password. They come from --code-file,
// standard input or a prompt.
func (c *Cmd) readEnrollment(s *cli.Session) (code, password []byte, err error) {
	var lines [][]byte
	if c.PasswordStdin || !s.Interactive() {
		all, err := s.ReadStdin()
		if err != nil {
			return nil, nil, err
		}
		lines = bytes.Split(cli.TrimNewline(all), []byte("\n"))
	}
	next := func() (line []byte) {
		if len(lines) > 0 {
			line, lines = bytes.TrimSuffix(lines[0], []byte("\r")), lines[1:]
		}
		return line
	}
	switch {
	case c.CodeFile != "":
		code, err = s.ReadSecretFile(c.CodeFile, "enrollment code")
	case lines != nil:
		code = next()
	default:
		code, err = s.Ask("Enrollment code")
	}
	if err != nil {
		return nil, nil, err
	}
	if lines != nil {
		password = next()
	} else if password, err = s.ReadPassword("New password", false, true); err != nil {
		return nil, nil, err
	}
	if len(code) == 0 || len(password) == 0 || len(lines) > 0 {
		return nil, nil,
			errors.New("standard input must hold the enrollment code and the new password, one line each (with --code-file the password alone)")
	}
	return bytes.TrimSpace(code), password, nil
}
