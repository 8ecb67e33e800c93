package main

import (
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type pipelineCheckCmd struct{ pipelineOf }

func (c *pipelineCheckCmd) Run(s *session, cl *client.Client) error {
	r, err := cl.Pipelines().Check(s.ctx, &hizov1.CheckPipelineRequest{Vault: c.Pipeline.Vault, Name: c.Pipeline.Name, WithRuns: true})
	if err != nil {
		return err
	}
	t := pair("ready", yesNo(r.GetReady()))
	for _, w := range r.GetWarnings() {
		t.add("warning", w)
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
			text += ", the old value ends by " + clock(until)
		} else if until != 0 {
			text += ", until " + clock(until)
		}
		if v.GetWhy() != "" {
			text += ": " + v.GetWhy()
		}
		t.add(v.GetVerdict(), text)
	}
	for _, u := range r.GetConsumers() {
		t.add("consumer", fmt.Sprintf("%s %s uses version %d of %s (current: %d), seen %s", u.GetPrincipal(), u.GetId(), u.GetVersion(), u.GetSecret(), u.GetCurrent(), clock(u.GetSeenUnix())))
	}
	if n := r.GetOmitted(); n > 0 {
		t.add("not shown", fmt.Sprintf("%d more variables and consumers", n))
	}
	for _, run := range r.GetRefusals() {
		t.add("was refused", fmt.Sprintf("%s %s, %s: %s", clock(run.GetTimeUnix()), run.GetPrincipal(), run.GetAsked(), run.GetWhy()))
	}
	for _, run := range r.GetRuns() {
		t.add("ran", clock(run.GetTimeUnix())+" "+run.GetPrincipal())
	}
	if err := s.show(r, t); err != nil || r.GetReady() {
		return err
	}
	return &exitError{code: exitRefused}
}
