package main

import (
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type auditRetentionCmd struct {
	Set  retentionSetCmd  `cmd:"" help:"Say how long the nodes keep records that are in the archive. A shorter time takes effect 24 hours after a SecurityEngineer has confirmed it."`
	Show retentionShowCmd `cmd:"" help:"Show the retention, and which records the nodes have."`
}

// keepSpan is a span that is not zero, or the word "forever", which is 0.
type keepSpan span

// UnmarshalText implements encoding.TextUnmarshaler.
func (k *keepSpan) UnmarshalText(text []byte) error {
	if *k = 0; string(text) == "forever" {
		return nil
	}
	if err := (*span)(k).UnmarshalText(text); err != nil || *k == 0 {
		return fmt.Errorf("%q is no retention: write 90d or forever", text)
	}
	return nil
}

type retentionSetCmd struct {
	Keep keepSpan `required:"" placeholder:"TIME" help:"How long the nodes keep records, such as 90d, or forever."`
	nowFlag
}

func (c *retentionSetCmd) Run(s *session, cl *client.Client) error {
	return s.showChange(cl.Sinks().SetRetention(s.ctx, &hizov1.SetRetentionRequest{KeepSeconds: span(c.Keep).seconds(), Now: c.Now}))
}

type retentionShowCmd struct{}

func (*retentionShowCmd) Run(s *session, cl *client.Client) error {
	r, err := cl.Sinks().ShowSinks(s.ctx, &hizov1.ShowSinksRequest{})
	t := pair("keep", keepText(r.GetKeepSeconds()))
	t.add("on the nodes", fmt.Sprintf("records %d to %d", r.GetFirstRecord(), r.GetRecords()-1))
	var archives []string
	for _, st := range r.GetSinks() {
		if st.GetSink().GetArchive() {
			archives = append(archives, st.GetSink().GetName())
		}
	}
	if len(archives) == 0 {
		archives = []string{"none, so the nodes drop nothing"}
	}
	t.add("archive", strings.Join(archives, ", "))
	for _, c := range r.GetChanges() {
		if c.GetSink() == nil {
			t.add("change "+c.GetId(), sinkChangeText(c)+"; "+sinkChangeState(c))
		}
	}
	return s.showResult(r, err, t)
}

// keepText words how long something is kept. 0 is for ever.
func keepText(seconds int64) string {
	switch {
	case seconds == 0:
		return "for ever"
	case seconds%86400 == 0:
		return fmt.Sprintf("for %dd", seconds/86400)
	}
	return "for " + lasting(seconds)
}
