package audit

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type sinkCmd struct {
	Test    sinkTestCmd    `cmd:"" help:"Send one test record to a receiver. The sink is not saved."`
	Put     sinkPutCmd     `cmd:"" help:"Propose a new or changed sink. The change takes effect 24 hours after a SecurityEngineer confirms it."`
	Delete  sinkDeleteCmd  `cmd:"" help:"Propose deleting a sink."`
	Confirm sinkConfirmCmd `cmd:"" help:"Confirm another user's proposed change to a sink or the retention period."`
	Cancel  sinkCancelCmd  `cmd:"" help:"Cancel a pending change to a sink or the retention period."`
	List    sinkListCmd    `cmd:"" help:"List the sinks and pending changes."`
	Status  sinkStatusCmd  `cmd:"" help:"Show the progress of each sink. Exits with an error if a sink is failing."`
	Resend  sinkResendCmd  `cmd:"" help:"Send a range of records again, after a receiver has lost them."`
}

// sinkFlags are the flags that configure an audit sink.
type sinkFlags struct {
	Name           string       `arg:"" help:"Name of the sink."`
	Kind           string       `required:"" placeholder:"KIND" help:"Kind of receiver: file, syslog, relp, https, splunk, elastic, loki, otlp or s3."`
	Option         []string     `placeholder:"K=V" sep:"none" help:"Receiver option, such as url=https://logs.example. Use K=@FILE to read a file. Can be repeated. Options are not secret."`
	CredentialFile string       `placeholder:"FILE" help:"File with the receiver's token or key, or - for standard input."`
	Private        bool         `help:"Also send the addresses, reasons and claims of records."`
	Archive        bool         `help:"Use this sink as the archive. Nodes can prune records after reading them back from it."`
	LockFor        cli.Duration `placeholder:"TIME" help:"How long stored objects are locked against deletion."`
	From           uint64       `placeholder:"N" help:"Number of the first record that a new sink gets. Default: the oldest."`
}

// read returns the sink and its credential. The caller must zero the credential after use.
func (f *sinkFlags) read(s *cli.Session) (sink *hizov1.Sink, credential []byte, err error) {
	sink = &hizov1.Sink{
		Name: f.Name, Kind: f.Kind, Private: f.Private, Archive: f.Archive, LockForSeconds: f.LockFor.Seconds(),
		From: f.From,
	}
	if sink.Options, err = s.ParseOptions(f.Option); err == nil && f.CredentialFile != "" {
		credential, err = s.ReadSecretFile(f.CredentialFile, "credential")
	}
	return sink, credential, err
}

type nowFlag struct {
	Now bool `help:"Apply the change immediately, without a second approver. Requires a development cluster."`
}

type sinkTestCmd struct{ sinkFlags }

func (c *sinkTestCmd) Run(s *cli.Session, cl *client.Client) error {
	sink, credential, err := c.read(s)
	if err != nil {
		return err
	}
	defer clear(credential)
	r, err := cl.Sinks().TestSink(s.Ctx, &hizov1.TestSinkRequest{Sink: sink, Credential: credential})
	return s.ShowResult(r, err,
		cli.Pair("sent", fmt.Sprintf("test record %d; look for it at the receiver", r.GetSequence())))
}

type sinkPutCmd struct {
	sinkFlags
	nowFlag
}

func (c *sinkPutCmd) Run(s *cli.Session, cl *client.Client) error {
	sink, credential, err := c.read(s)
	if err != nil {
		return err
	}
	defer clear(credential)
	resp, err := cl.Sinks().PutSink(s.Ctx, &hizov1.PutSinkRequest{Sink: sink, Credential: credential, Now: c.Now})
	return showChange(s, resp, err)
}

type sinkDeleteCmd struct {
	Name string `arg:"" help:"Name of the sink."`
	nowFlag
}

func (c *sinkDeleteCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.Sinks().DeleteSink(s.Ctx, &hizov1.DeleteSinkRequest{Name: c.Name, Now: c.Now})
	return showChange(s, resp, err)
}

type sinkConfirmCmd struct {
	ID  string `arg:"" help:"ID of the change, from the list of sinks."`
	Yes bool   `help:"Skip the confirmation prompt."`
}

func (c *sinkConfirmCmd) Run(s *cli.Session, cl *client.Client) error {
	all, err := cl.Sinks().GetSinks(s.Ctx, &hizov1.GetSinksRequest{})
	if err != nil {
		return err
	}
	for _, change := range all.GetChanges() {
		if change.GetId() != c.ID {
			continue
		}
		if err := s.Confirm(display.Printable(fmt.Sprintf("%s proposes: %s. Confirm?", change.GetProposedBy(),
			sinkChangeText(change))), c.Yes); err != nil {
			return err
		}
	}
	resp, err := cl.Sinks().ConfirmChange(s.Ctx, &hizov1.SinkChangeRequest{Id: c.ID})
	return showChange(s, resp, err)
}

type sinkCancelCmd struct {
	ID string `arg:"" help:"ID of the change, from the list of sinks."`
}

func (c *sinkCancelCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Sinks().CancelChange(s.Ctx, &hizov1.SinkChangeRequest{Id: c.ID})
	return s.ShowResult(r, err, cli.Pair("canceled", c.ID))
}

type sinkListCmd struct{}

func (*sinkListCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Sinks().GetSinks(s.Ctx, &hizov1.GetSinksRequest{})
	t := cli.Table{Head: []string{"SINK", "CHANGE", "STATE", "SETTINGS"}}
	for _, st := range r.GetSinks() {
		t.Add(st.GetSink().GetName(), "-", "in effect", sinkText(st.GetSink()))
	}
	for _, c := range r.GetChanges() {
		t.Add(cli.OrDash(c.GetSink().GetName()), c.GetId(), sinkChangeState(c), sinkChangeText(c))
	}
	return s.ShowResult(r, err, t)
}

type sinkStatusCmd struct {
	Name string `arg:"" optional:"" help:"Name of the sink. Default: all."`
}

func (c *sinkStatusCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Sinks().GetSinks(s.Ctx, &hizov1.GetSinksRequest{})
	if err != nil {
		return err
	}
	if c.Name != "" {
		if r.Sinks = slices.DeleteFunc(r.Sinks, func(st *hizov1.SinkStatus) bool {
			return st.GetSink().GetName() != c.Name
		}); len(r.Sinks) == 0 {
			return fmt.Errorf("no sink %s is in effect: see `hizo audit sink list`", c.Name)
		}
	}
	var failing []string
	t := cli.Table{Head: []string{"SINK", "NEXT", "WAITING", "LAG", "RESENDING", "SKIPPED", "STATE"}}
	for _, st := range r.GetSinks() {
		state := "ok"
		if st.GetError() != "" {
			state = "failing since " + cli.FormatTime(st.GetFailingSinceUnixMs()/1000) + ": " + st.GetError()
			failing = append(failing, st.GetSink().GetName())
		}
		t.Add(st.GetSink().GetName(), fmt.Sprint(st.GetNext()), fmt.Sprint(st.GetWaiting()),
			cli.FormatSeconds(st.GetLagSeconds()),
			fmt.Sprint(st.GetResending()), fmt.Sprint(st.GetSkipped()), state)
	}
	if err := s.Show(r, t); err != nil || len(failing) == 0 {
		return err
	}
	return fmt.Errorf("failing sinks: %s; the leader retries at least once a minute", strings.Join(failing, ", "))
}

type sinkResendCmd struct {
	Name string  `arg:"" help:"Name of the sink."`
	From uint64  `required:"" placeholder:"N" help:"Number of the first record."`
	To   *uint64 `placeholder:"N" help:"Number of the last record. Default: the newest."`
}

func (c *sinkResendCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Sinks().Resend(s.Ctx, &hizov1.ResendRequest{Name: c.Name, From: c.From, To: c.To})
	return s.ShowResult(r, err, cli.Pair("resending", "`hizo audit sink status "+c.Name+"` shows what is left"))
}

func showChange(s *cli.Session, c *hizov1.SinkChange, err error) error {
	t := cli.Pair("change", c.GetId())
	t.Add("what", sinkChangeText(c))
	t.Add("state", sinkChangeState(c))
	if !c.GetInEffect() && c.GetConfirmedBy() == "" {
		t.Add("next", "another user with the role SecurityEngineer runs: hizo audit sink confirm "+c.GetId())
	}
	return s.ShowResult(c, err, t)
}

func sinkChangeState(c *hizov1.SinkChange) string {
	switch {
	case c.GetInEffect():
		return "in effect"
	case c.GetConfirmedBy() == "":
		return "proposed by " + c.GetProposedBy()
	}
	return fmt.Sprintf("proposed by %s, confirmed by %s, due %s", c.GetProposedBy(), c.GetConfirmedBy(),
		cli.FormatTime(c.GetDueUnixMs()/1000))
}

func sinkChangeText(c *hizov1.SinkChange) string {
	switch sink := c.GetSink(); {
	case sink == nil:
		return "keep records " + formatRetention(c.GetKeepSeconds())
	case !c.GetDelete():
		return "put the sink " + sink.GetName() + ": " + sinkText(sink)
	case sink.GetArchive():
		return "delete the sink " + sink.GetName() + ", which is an archive"
	default:
		return "delete the sink " + sink.GetName()
	}
}

func sinkText(s *hizov1.Sink) string {
	parts := []string{s.GetKind()}
	for _, key := range slices.Sorted(maps.Keys(s.GetOptions())) {
		parts = append(parts, key+"="+cli.FirstLine(s.GetOptions()[key]))
	}
	add := func(set bool, text string) {
		if set {
			parts = append(parts, text)
		}
	}
	add(s.GetHasCredential(), "with a credential")
	add(s.GetPrivate(), "with addresses and reasons")
	add(s.GetArchive(), "archive")
	add(s.GetLockForSeconds() > 0, "locked "+formatRetention(s.GetLockForSeconds()))
	add(s.GetFrom() > 0, fmt.Sprintf("from record %d", s.GetFrom()))
	return strings.Join(parts, ", ")
}
