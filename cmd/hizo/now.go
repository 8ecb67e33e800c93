package main

import (
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type nowCmd struct{}

func (nowCmd) Run(s *session, cl *client.Client) error {
	now, err := cl.Overview().Now(s.ctx, &hizov1.NowRequest{})
	if err != nil {
		return err
	}
	t := table{head: []string{"KIND", "NAME", "SINCE", "WHAT", "SEE"}}
	for _, item := range now.GetItems() {
		t.add(item.GetKind(), orDash(item.GetName()), clock(item.GetSinceUnix()), item.GetText(), item.GetCommand())
	}
	if n := now.GetOmitted(); n > 0 {
		t.add("-", "-", "-", fmt.Sprintf("At least %d more.", n), "-")
	}
	for _, kind := range now.GetUnread() {
		t.add(kind, "-", "-", "This part could not be read.", "the leader's log")
	}
	if len(t.rows) == 0 {
		return s.showNote(now, "Nothing waits for you.")
	}
	return s.show(now, t)
}
