package login

import (
	"bytes"
	"context"
	"errors"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// bySSO logs in with the OAuth device flow (RFC 8628). The cluster talks to the identity provider
// and sets the polling interval.
func (c *Cmd) bySSO(s *cli.Session, cl *client.Client) (*hizov1.LoginResponse, error) {
	code, err := c.linkCode(s)
	if err != nil {
		return nil, err
	}
	d, err := cl.SSO().BeginDevice(s.Ctx, &hizov1.BeginSSORequest{LinkCode: code})
	if err != nil {
		return nil, err
	}
	s.Note("open %s in a browser on any machine, and enter the code %s before %s", d.GetUrl(), d.GetUserCode(),
		cli.FormatTime(d.GetExpiresUnix()))
	for {
		response, err := cl.SSO().LoginDevice(s.Ctx, &hizov1.LoginDeviceRequest{
			Ticket: d.GetTicket(), TtlSeconds: c.ttl(),
		})
		if err != nil || response.GetLogin() != nil {
			return response.GetLogin(), err
		}
		select {
		case <-time.After(time.Duration(response.GetWaitMs()) * time.Millisecond):
		case <-s.Ctx.Done():
			return nil, context.Cause(s.Ctx)
		}
	}
}

// linkCode returns the code from the one-time link that the user must provide with --bind. Without
// --bind, it returns "".
func (c *Cmd) linkCode(s *cli.Session) (string, error) {
	if !c.Bind {
		return "", nil
	}
	read := s.ReadStdinSecret
	if s.Interactive() {
		read = s.Ask
	}
	link, err := read("One-time link")
	code := bytes.TrimSpace(link[bytes.IndexByte(link, '#')+1:])
	if err == nil && len(code) == 0 {
		err = errors.New("the link has no code: paste all of it")
	}
	return string(code), err
}
