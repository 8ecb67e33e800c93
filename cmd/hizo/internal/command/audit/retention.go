package audit

import (
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type retentionCmd struct {
	Set  retentionSetCmd  `cmd:"" help:"Set how long the nodes keep archived records. A shorter period takes effect 24 hours after a SecurityEngineer confirms it."`
	Show retentionShowCmd `cmd:"" help:"Show the retention period and the range of records on the nodes."`
}

// retentionPeriod is a command-line argument that is either a nonzero duration or the word
// "forever", which is stored as 0.
type retentionPeriod cli.Duration

// UnmarshalText implements encoding.TextUnmarshaler.
func (k *retentionPeriod) UnmarshalText(text []byte) error {
	if *k = 0; string(text) == "forever" {
		return nil
	}
	if err := (*cli.Duration)(k).UnmarshalText(text); err != nil || *k == 0 {
		return fmt.Errorf("%q is not a retention period: write 90d or forever", text)
	}
	return nil
}

type retentionSetCmd struct {
	Keep retentionPeriod `required:"" placeholder:"TIME" help:"Retention period, such as 90d or forever."`
	nowFlag
}

func (c *retentionSetCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.Sinks().SetRetention(s.Ctx, &hizov1.SetRetentionRequest{
		KeepSeconds: cli.Duration(c.Keep).Seconds(), Now: c.Now,
	})
	return showChange(s, resp, err)
}

type retentionShowCmd struct{}

func (*retentionShowCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Sinks().GetSinks(s.Ctx, &hizov1.GetSinksRequest{})
	t := cli.Pair("keep", formatRetention(r.GetKeepSeconds()))
	t.Add("on the nodes", fmt.Sprintf("records %d to %d", r.GetFirstRecord(), r.GetRecords()-1))
	var archives []string
	for _, st := range r.GetSinks() {
		if st.GetSink().GetArchive() {
			archives = append(archives, st.GetSink().GetName())
		}
	}
	if len(archives) == 0 {
		archives = []string{"none, so the nodes drop nothing"}
	}
	t.Add("archive", strings.Join(archives, ", "))
	for _, c := range r.GetChanges() {
		if c.GetSink() == nil {
			t.Add("change "+c.GetId(), sinkChangeText(c)+"; "+sinkChangeState(c))
		}
	}
	return s.ShowResult(r, err, t)
}

// formatRetention formats a retention period. 0 means forever.
func formatRetention(seconds int64) string {
	if seconds == 0 {
		return "forever"
	}
	return "for " + cli.FormatDays(seconds)
}
