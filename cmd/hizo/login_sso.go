package main

import (
	"bytes"
	"context"
	"errors"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// bySSO logs in by a device code. Only the cluster talks to the identity provider, and it says how long to wait.
func (c *loginCmd) bySSO(s *session, cl *client.Client) (*hizov1.LoginResponse, error) {
	code, err := c.linkCode(s)
	if err != nil {
		return nil, err
	}
	d, err := cl.SSO().BeginDevice(s.ctx, &hizov1.BeginSSORequest{LinkCode: code})
	if err != nil {
		return nil, err
	}
	s.note("open %s in a browser on any machine, and enter the code %s before %s", d.GetUrl(), d.GetUserCode(), clock(d.GetExpiresUnix()))
	for {
		answer, err := cl.SSO().LoginDevice(s.ctx, &hizov1.LoginDeviceRequest{Ticket: d.GetTicket(), TtlSeconds: c.TTL.seconds()})
		if err != nil || answer.GetLogin() != nil {
			return answer.GetLogin(), err
		}
		select {
		case <-time.After(time.Duration(answer.GetWaitMs()) * time.Millisecond):
		case <-s.ctx.Done():
			return nil, context.Cause(s.ctx)
		}
	}
}

// linkCode asks for the one-time link of --bind, and returns its code.
func (c *loginCmd) linkCode(s *session) (string, error) {
	if !c.Bind {
		return "", nil
	}
	read := s.stdinSecret
	if s.interactive() {
		read = s.ask
	}
	link, err := read("One-time link")
	code := bytes.TrimSpace(link[bytes.IndexByte(link, '#')+1:])
	if err == nil && len(code) == 0 {
		err = errors.New("the link has no code: paste all of it")
	}
	return string(code), err
}
