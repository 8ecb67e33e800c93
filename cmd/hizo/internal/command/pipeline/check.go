package pipeline

import (
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type checkCmd struct{ pipelineOrDefault }

func (c *checkCmd) Run(s *cli.Session, cl *client.Client) error {
	p, err := c.get(s)
	if err != nil {
		return err
	}
	r, err := cl.Pipelines().Check(s.Ctx, &hizov1.CheckPipelineRequest{Vault: p.Vault, Name: p.Name, WithRuns: true})
	if err != nil {
		return err
	}
	t := cli.Pair("ready", cli.YesNo(r.GetReady()))
	for _, w := range r.GetWarnings() {
		t.Add("warning", w)
	}
	for _, v := range r.GetVariables() {
		text := v.GetName() + "=" + v.GetSource()
		if v.GetSource() == "" {
			text += v.GetKind()
		}
		if v.GetVersion() != 0 {
			text += fmt.Sprintf(", version %d", v.GetVersion())
		}
		if until := v.GetUntilUnix(); until != 0 && v.GetSource() != "" {
			text += ", the old value expires by " + cli.FormatTime(until)
		} else if until != 0 {
			text += ", until " + cli.FormatTime(until)
		}
		if v.GetWhy() != "" {
			text += ": " + v.GetWhy()
		}
		label := v.GetVerdict()
		if label == "gets" && v.GetDue() != "" {
			label = "due"
		}
		t.Add(label, text)
	}
	for _, u := range r.GetConsumers() {
		t.Add("consumer", fmt.Sprintf("%s %s uses version %d of %s (current: %d), seen %s", u.GetPrincipal(), u.GetId(),
			u.GetVersion(), u.GetSecret(), u.GetCurrent(), cli.FormatTime(u.GetSeenUnix())))
	}
	if n := r.GetOmitted(); n > 0 {
		t.Add("not shown", fmt.Sprintf("%d more variables and consumers", n))
	}
	for _, run := range r.GetDenials() {
		t.Add("denied", fmt.Sprintf("%s %s, %s: %s", cli.FormatTime(run.GetTimeUnix()), run.GetPrincipal(),
			run.GetAsked(), run.GetWhy()))
	}
	for _, run := range r.GetRuns() {
		t.Add("ran", cli.FormatTime(run.GetTimeUnix())+" "+run.GetPrincipal())
	}
	if err := s.Show(r, t); err != nil || r.GetReady() {
		return err
	}
	return &cli.ExitError{Code: cli.ExitRejected}
}
