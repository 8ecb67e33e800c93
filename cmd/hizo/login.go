package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

type loginCmd struct {
	User          string `xor:"who" placeholder:"NAME" help:"Log in as a person, with a password."`
	PasswordStdin bool   `help:"Read the password from standard input."`

	SSO  bool `name:"sso" xor:"who" help:"Log in as a person, at your company's identity provider. You get a code to enter in a browser on any machine."`
	Bind bool `help:"With --sso, the first time: bind your account to your user. The one-time link is asked for, or read from standard input."`

	Enrol    bool   `help:"Create the user that --user names. You need a one-time enrolment code, which somebody gave you. Code and new password are asked for, or read from standard input as two lines."`
	CodeFile string `type:"path" placeholder:"FILE" help:"Read the enrolment code from a file."`

	Workload      string `xor:"who" placeholder:"NAME" help:"Log in as a workload, with a one-time secret id."`
	SecretIDFile  string `name:"secret-id-file" xor:"secretid" placeholder:"FILE" help:"Read the secret id from a file."`
	SecretIDStdin bool   `name:"secret-id-stdin" xor:"secretid" help:"Read the secret id from standard input."`

	workloadLogin

	Cert string `xor:"who" type:"path" placeholder:"FILE" help:"Log in with a client certificate or an X.509-SVID (PEM)."`
	Key  string `type:"path" placeholder:"FILE" help:"The certificate's private key (PEM)."`

	TTL span `placeholder:"DURATION" help:"How long the login lasts (default and limits are the server's)."`
}

func (c *loginCmd) Run(s *session) error {
	if !c.SSO && c.User == "" && c.Workload == "" && c.Cert == "" && !c.given() {
		c.WorkloadToken = values.Identity(values.WorkloadTokenFile)
	}
	if err := c.check(); err != nil {
		return err
	}
	path, err := s.tokenPath()
	if err != nil {
		return err
	}
	cfg, err := s.config()
	if err != nil {
		return err
	}
	if c.Cert != "" {
		if cfg.Certificate, err = clientCertificate(c.Cert, c.Key); err != nil {
			return err
		}
	}
	before := s.whoIsIn(cfg, path)
	cfg.Notice = s.noticeOnce(path + ".notice")
	answer, err := c.login(s, cfg)
	if err != nil {
		return err
	}
	if before != "" && before != answer.GetPrincipal() {
		s.note("warning: this login replaces that of %s in %s, whose token stays valid until it expires: set HIZO_TOKEN_FILE to keep several logins", before, path)
	}
	if err := writePrivate(path, []byte(answer.GetToken()+"\n")); err != nil {
		return fmt.Errorf("you are logged in, but the token can't be written to %s (%w): make that file writable and log in again", path, err)
	}
	answer.Token = "" // the token is in its file only, never on the terminal
	return s.showLogin(answer, nil)
}

// showLogin shows the login that a call returned, or returns the call's error.
func (s *session) showLogin(l *hizov1.LoginResponse, err error) error {
	if err != nil {
		return err
	}
	roles := ""
	if len(l.GetRoles()) > 0 {
		roles = " (" + strings.Join(l.GetRoles(), ", ") + ")"
	}
	return s.showNote(l, "logged in as %s until %s%s", l.GetPrincipal(), clock(l.GetExpiresUnix()), roles)
}

// whoIsIn returns the identity that the token in a file belongs to. It is empty if there is no valid token, or if the
// cluster does not answer in time.
func (s *session) whoIsIn(cfg client.Config, path string) string {
	cfg.Token, cfg.Certificate = client.TokenFile(path), nil
	cl, err := client.New(cfg)
	if err != nil {
		return ""
	}
	defer cl.Close()
	ctx, cancel := context.WithTimeout(s.ctx, 2*time.Second)
	defer cancel()
	me, _ := cl.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{})
	return me.GetPrincipal()
}

func (c *loginCmd) check() error {
	switch {
	case c.Enrol && c.User == "":
		return errors.New("--enrol creates a user: name the user with --user NAME")
	case c.Bind && !c.SSO:
		return errors.New("--bind binds an account at the identity provider: add --sso")
	case !c.SSO && c.User == "" && c.Workload == "" && c.Cert == "" && !c.given():
		return errors.New("say who logs in: --user NAME, --sso, --workload NAME, --cert FILE --key FILE, or as a workload --workload-token FILE, --kubernetes, --github, --gitlab VARIABLE, --spiffe")
	}
	return nil
}

// login logs in with the credential that the flags name.
func (c *loginCmd) login(s *session, cfg client.Config) (*hizov1.LoginResponse, error) {
	ttl := c.TTL.seconds()
	if c.given() {
		return c.workloadLogin.login(s.ctx, s, cfg, ttl)
	}
	if cfg.Certificate != nil {
		if cert, err := cfg.Certificate(); err == nil && isSVID(cert) {
			return loginSPIFFE(s.ctx, cfg, cert, c.As, ttl)
		}
	}
	cl, err := client.New(cfg)
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	switch {
	case c.SSO:
		return c.bySSO(s, cl)
	case c.Enrol:
		return c.enrol(s, cl)
	case c.User != "":
		password, err := s.password("Password", c.PasswordStdin, false)
		if err != nil {
			return nil, err
		}
		defer clear(password)
		return cl.Auth().Login(s.ctx, &hizov1.LoginRequest{User: c.User, Password: password, TtlSeconds: ttl})
	case c.Workload != "":
		file := c.SecretIDFile
		if c.SecretIDStdin {
			file = "-"
		}
		return loginWorkload(s.ctx, s, cl, c.Workload, file, ttl)
	}
	return cl.Auth().LoginCertificate(s.ctx, &hizov1.LoginCertificateRequest{TtlSeconds: ttl})
}

func (c *loginCmd) enrol(s *session, cl *client.Client) (*hizov1.LoginResponse, error) {
	code, password, err := c.enrolment(s)
	if err != nil {
		return nil, err
	}
	defer clear(password)
	return cl.Auth().Enrol(s.ctx, &hizov1.EnrolRequest{Code: string(code), User: c.User, Password: password, ClientKey: newClientKey()})
}

// enrolment returns the enrolment code and the new password. They come from --code-file, standard input or a prompt.
func (c *loginCmd) enrolment(s *session) (code, password []byte, err error) {
	var lines [][]byte
	if c.PasswordStdin || !s.interactive() {
		all, err := s.stdinAll()
		if err != nil {
			return nil, nil, err
		}
		lines = bytes.Split(trimNewline(all), []byte("\n"))
	}
	next := func() (line []byte) {
		if len(lines) > 0 {
			line, lines = bytes.TrimSuffix(lines[0], []byte("\r")), lines[1:]
		}
		return line
	}
	switch {
	case c.CodeFile != "":
		code, err = s.readSecretFile(c.CodeFile, "enrolment code")
	case lines != nil:
		code = next()
	default:
		code, err = s.ask("Enrolment code")
	}
	if err != nil {
		return nil, nil, err
	}
	if lines != nil {
		password = next()
	} else if password, err = s.password("New password", false, true); err != nil {
		return nil, nil, err
	}
	if len(code) == 0 || len(password) == 0 || len(lines) > 0 {
		return nil, nil, errors.New("standard input must hold the enrolment code and the new password, one line each (with --code-file the password alone)")
	}
	return bytes.TrimSpace(code), password, nil
}

func clientCertificate(cert, key string) (client.Certificate, error) {
	if key == "" {
		return nil, errors.New("the certificate's private key is missing: pass --key FILE")
	}
	pair, err := tls.LoadX509KeyPair(cert, key)
	if err != nil {
		return nil, fmt.Errorf("client certificate: %w", err)
	}
	return func() (*tls.Certificate, error) { return &pair, nil }, nil
}
