package main

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type rotationCmd struct {
	Set     rotationSetCmd     `cmd:"" help:"Set when and at which server a secret is rotated."`
	List    rotationListCmd    `cmd:"" help:"List the rotations that are set up."`
	Status  rotationStatusCmd  `cmd:"" help:"Show the state of a rotation, and who may still use the old value."`
	Try     rotationTryCmd     `cmd:"" help:"Check whether the next rotation would work, without changing anything at the server."`
	Run     rotationRunCmd     `cmd:"" help:"Rotate a secret now."`
	Pause   rotationPauseCmd   `cmd:"" help:"Stop a schedule until it is resumed. A rotation that is under way goes on."`
	Resume  rotationResumeCmd  `cmd:"" help:"Start a paused schedule again, counted from now."`
	History rotationHistoryCmd `cmd:"" help:"List the finished and failed rotations of a secret, newest first."`
	Delete  rotationDeleteCmd  `cmd:"" help:"Delete a schedule. The secret stays as it is."`
}

// rotationOf is the secret that a command of a rotation is about.
type rotationOf struct {
	Secret secretName `arg:"" name:"vault/path" help:"The secret that is rotated."`
}

func (c rotationOf) request() *hizov1.RotationRequest {
	return &hizov1.RotationRequest{Vault: c.Secret.Vault, Path: c.Secret.Path}
}

type rotationSetCmd struct {
	rotationOf
	Every    span     `placeholder:"24h" xor:"when" help:"Time between two rotations."`
	Cron     string   `placeholder:"\"0 3 * * *\"" xor:"when" help:"Times of the rotations, as in crontab(5)."`
	TZ       string   `name:"tz" placeholder:"ZONE" help:"Time zone of --cron and --window, such as Europe/Berlin (default: UTC)."`
	Window   string   `placeholder:"\"Mon-Fri 02:00-05:00\"" help:"Start only in these hours. Separate several windows with semicolons."`
	Target   string   `required:"" placeholder:"KIND" help:"Kind of server whose password changes with the secret: postgresql, mariadb, redis, ldap, s3, rabbitmq, http-key, webhook, command, or generated (no server)."`
	Option   []string `sep:"none" placeholder:"NAME=VALUE" help:"An option of the target, such as host=db.internal or admin=VAULT/PATH; NAME=@FILE reads a file; may be repeated. Never a secret value."`
	Field    string   `placeholder:"FIELD" help:"Short for --option field=FIELD."`
	Grace    span     `default:"10m" help:"How long the old value stays valid at least."`
	Wait     bool     `name:"wait-for-consumers" help:"Keep the old value until all consumers use the new one, or until the deadline."`
	Deadline span     `placeholder:"24h" help:"With --wait-for-consumers: how long the old value stays valid at most."`
	Revoke   bool     `name:"revoke-issued" help:"When the old value ends, also revoke the leases that were created with it, and the tokens of consumers that still use it."`
}

func (c *rotationSetCmd) Run(s *session, cl *client.Client) error {
	if c.Every == 0 && c.Cron == "" {
		return errors.New("the time of the rotations is missing: pass --every 24h, or --cron \"0 3 * * *\" with --tz")
	}
	options, err := parseOptions(c.Option)
	if err != nil {
		return err
	}
	if c.Field != "" {
		options["field"] = c.Field
	}
	err = s.showRotation(cl.Rotations().Set(s.ctx, &hizov1.SetRotationRequest{
		Vault: c.Secret.Vault, Path: c.Secret.Path, Target: c.Target, Options: options, EverySeconds: c.Every.seconds(), Cron: c.Cron,
		Zone: c.TZ, Window: c.Window, GraceSeconds: c.Grace.seconds(), WaitForConsumers: c.Wait, DeadlineSeconds: c.Deadline.seconds(),
		RevokeIssued: c.Revoke,
	}))
	if err != nil {
		return err
	}
	return c.rehearse(s, cl)
}

// showRotation shows the rotation that a call returned, or returns the call's error.
func (s *session) showRotation(r *hizov1.Rotation, err error) error {
	return s.showResult(r, err, rotationTable(r))
}

// duration is lasting without zeros at the end: 24h for a day.
func duration(seconds int64) string {
	text := lasting(seconds)
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

// when shows the schedule of a rotation.
func when(r *hizov1.Rotation) string {
	text := "every " + duration(r.GetEverySeconds())
	if r.GetCron() != "" {
		text = r.GetCron()
	}
	if r.GetZone() != "" {
		text += " " + r.GetZone()
	}
	if r.GetWindow() != "" {
		text += ", in " + r.GetWindow()
	}
	return text
}

// next shows when a rotation starts next.
func next(r *hizov1.Rotation) string {
	if r.GetPaused() {
		return "paused"
	}
	return clock(r.GetNextRunUnix())
}

// rotationTable shows the settings of a rotation, then its state.
func rotationTable(r *hizov1.Rotation) table {
	t := table{}
	t.add("secret", r.GetVault()+"/"+r.GetPath())
	t.add("target", r.GetTarget())
	for _, option := range slices.Sorted(maps.Keys(r.GetOptions())) {
		value, _, more := strings.Cut(r.GetOptions()[option], "\n")
		if more {
			value += " …"
		}
		t.add("  "+option, value)
	}
	t.add("when", when(r))
	t.add("old value", retires(r))
	t.add("set by", r.GetBy())
	t.add("next run", next(r))
	t.add("rotations", fmt.Sprint(r.GetAttempts()))
	t.add("stage", r.GetStage())
	if r.GetVersion() != 0 {
		t.add("version", fmt.Sprintf("%d, after %d", r.GetVersion(), r.GetOldVersion()))
		t.add("began", clock(r.GetStartedUnix()))
	}
	if r.GetRetiresUnix() != 0 {
		label := "old value ends"
		if r.GetWaitForConsumers() {
			label = "old value ends by"
		}
		t.add(label, clock(r.GetRetiresUnix()))
	}
	if r.GetFailure() != "" {
		t.add("failure", r.GetFailure())
		t.add("failed", clock(r.GetFailedUnix()))
	}
	for _, version := range r.GetServerMayHave() {
		text := fmt.Sprintf("version %d", version)
		switch pending := r.GetVersion() != 0 && r.GetPromotedUnix() == 0; {
		case pending && version == r.GetVersion():
			text += ", which nobody is given; `hizo secret put` ends the attempt and keeps this version"
		case pending, version == r.GetVersion():
			text += ", which jobs are given"
		}
		t.add("server may have", text)
	}
	if r.GetTries() != 0 {
		t.add("tries", fmt.Sprintf("%d, the next one at %s", r.GetTries(), clock(r.GetRetryUnix())))
	}
	for _, c := range r.GetLagging() {
		t.add("lags behind", fmt.Sprintf("%s %s at version %d, seen %s", c.GetPrincipal(), c.GetId(), c.GetVersion(), clock(c.GetSeenUnix())))
	}
	if n := r.GetLaggingOmitted(); n > 0 {
		t.add("lags behind", fmt.Sprintf("and %d more", n))
	}
	if len(r.GetLagging()) > 0 && !r.GetWaitForConsumers() {
		t.add("not waited for", "consumers that lag behind: set the rotation with --wait-for-consumers")
	}
	t.addRecipients(r)
	return t
}

// retires says when the old value of a rotation ends.
func retires(r *hizov1.Rotation) string {
	text := "valid for " + duration(r.GetGraceSeconds())
	if r.GetWaitForConsumers() {
		text += fmt.Sprintf(" and until its consumers have moved, %s at most", duration(r.GetDeadlineSeconds()))
	}
	if r.GetRevokeIssued() {
		text += "; then what it was good for is revoked"
	}
	return text
}

type rotationListCmd struct {
	Vault string `arg:"" optional:"" help:"Only rotations in this vault."`
}

func (c *rotationListCmd) Run(s *session, cl *client.Client) error {
	l, err := cl.Rotations().List(s.ctx, &hizov1.ListRotationsRequest{Vault: c.Vault})
	t := table{head: []string{"SECRET", "TARGET", "WHEN", "NEXT RUN", "STAGE", "FAILURE"}}
	for _, r := range l.GetRotations() {
		t.add(r.GetVault()+"/"+r.GetPath(), r.GetTarget(), when(r), next(r), r.GetStage(), orDash(r.GetFailure()))
	}
	return s.showResult(l, err, t)
}

type rotationStatusCmd struct{ rotationOf }

func (c *rotationStatusCmd) Run(s *session, cl *client.Client) error {
	return s.showRotation(cl.Rotations().Show(s.ctx, &hizov1.ShowRotationRequest{Vault: c.Secret.Vault, Path: c.Secret.Path}))
}

type rotationPauseCmd struct{ rotationOf }

func (c *rotationPauseCmd) Run(s *session, cl *client.Client) error {
	return s.showRotation(cl.Rotations().Pause(s.ctx, c.request()))
}

type rotationResumeCmd struct{ rotationOf }

func (c *rotationResumeCmd) Run(s *session, cl *client.Client) error {
	return s.showRotation(cl.Rotations().Resume(s.ctx, c.request()))
}

type rotationHistoryCmd struct{ rotationOf }

func (c *rotationHistoryCmd) Run(s *session, cl *client.Client) error {
	h, err := cl.Rotations().History(s.ctx, c.request())
	t := table{head: []string{"ROTATION", "VERSION", "BEGAN", "CURRENT SINCE", "ENDED", "OUTCOME", "FAILURES", "DETAIL"}}
	for _, a := range h.GetAttempts() {
		t.add(fmt.Sprint(a.GetNumber()), number(a.GetVersion()), clock(a.GetStartedUnix()), clock(a.GetPromotedUnix()),
			clock(a.GetEndedUnix()), a.GetOutcome(), fmt.Sprint(a.GetFailures()), orDash(a.GetDetail()))
	}
	return s.showResult(h, err, t)
}

type rotationDeleteCmd struct {
	rotationOf
	Force bool `help:"Delete the schedule even while a rotation is under way. Its new value is kept as an old version, because the server may already have it."`
	Yes   bool `help:"Do not ask."`
}

func (c *rotationDeleteCmd) Run(s *session, cl *client.Client) error {
	if err := s.confirm(fmt.Sprintf("Delete the rotation of %s?", c.Secret), c.Yes); err != nil {
		return err
	}
	d, err := cl.Rotations().Delete(s.ctx, &hizov1.DeleteRotationRequest{Vault: c.Secret.Vault, Path: c.Secret.Path, Force: c.Force})
	return s.showResult(d, err, pair("deleted", "the rotation of "+c.Secret.String()))
}
