// Package rotation implements `hizo rotation`, which configures, tests and runs rotations.
package rotation

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/alecthomas/kong"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/rotations"
)

// Cmd is `hizo rotation`.
type Cmd struct {
	Set     setCmd     `cmd:"" help:"Set the rotation schedule and target server of a secret. For an existing rotation, only the given flags change."`
	List    listCmd    `cmd:"" help:"List the configured rotations."`
	Status  statusCmd  `cmd:"" help:"Show the state of a rotation, and which consumers might still use the old value."`
	Test    testCmd    `cmd:"" help:"Check whether the next rotation would work, without changing anything on the server."`
	Run     runCmd     `cmd:"" help:"Rotate a secret, regardless of its schedule."`
	Pause   pauseCmd   `cmd:"" help:"Pause a schedule. A rotation in progress continues."`
	Resume  resumeCmd  `cmd:"" help:"Resume a paused schedule. The next rotation is scheduled from the current time."`
	History historyCmd `cmd:"" help:"List the finished and failed rotations of a secret, newest first."`
	Delete  deleteCmd  `cmd:"" help:"Delete a schedule. The secret is not changed."`
}

// rotationOf is the argument that names the rotated secret.
type rotationOf struct {
	Secret cli.SecretName `arg:"" name:"vault/path" help:"The secret that is rotated."`
}

func (c rotationOf) request() *hizov1.RotationRequest {
	return &hizov1.RotationRequest{Vault: c.Secret.Vault, Path: c.Secret.Path}
}

type setCmd struct {
	rotationOf
	Every    cli.Duration `placeholder:"24h" xor:"when" help:"Interval between rotations."`
	Cron     string       `placeholder:"\"0 3 * * *\"" xor:"when" help:"Rotation schedule in crontab(5) format."`
	TZ       string       `name:"tz" placeholder:"ZONE" help:"Time zone of --cron and --window, such as Europe/Berlin (default: UTC)."`
	Window   string       `placeholder:"\"Mon-Fri 02:00-05:00\"" help:"Time window in which rotations can start. Separate multiple windows with semicolons."`
	Target   string       `placeholder:"KIND" help:"Kind of server whose password changes with the secret: postgresql, mariadb, mysql, redis, ldap, s3, rabbitmq, http-key, webhook, command, or generated (no server). Required for a new rotation. Changing it removes all options."`
	Option   []string     `sep:"none" placeholder:"NAME=VALUE" help:"Target option, such as host=db.internal or admin=VAULT/PATH. Use NAME=@FILE to read a file, and NAME= to remove the option. Can be repeated. Do not put secret values in options."`
	Field    string       `placeholder:"FIELD" help:"Short for --option field=FIELD."`
	Grace    cli.Duration `default:"10m" help:"Minimum time that the old value stays valid. Does not apply to accounts that hold only one value."`
	Wait     bool         `name:"wait-for-consumers" help:"Keep the old value until all consumers use the new one, or until the deadline. Turn it off with --wait-for-consumers=false."`
	Deadline cli.Duration `placeholder:"24h" help:"Maximum time that the old value stays valid. Applies only with --wait-for-consumers."`
	Revoke   bool         `name:"revoke-issued" help:"When the old value expires, also revoke the leases that were created with it, and the tokens of consumers that still use it."`
	DryRun   bool         `help:"Check the settings against the server, without storing them."`
}

// settingOfFlag maps the flags of setCmd to entries of the request's update mask.
var settingOfFlag = map[string]string{
	"every": "every_seconds", "cron": "cron", "tz": "zone", "window": "window", "target": "target",
	"grace": "grace_seconds", "wait-for-consumers": "wait_for_consumers", "deadline": "deadline_seconds",
	"revoke-issued": "revoke_issued",
}

func (c *setCmd) Run(s *cli.Session, cl *client.Client, line *kong.Context) error {
	options, err := s.ParseOptions(c.Option)
	if err != nil {
		return err
	}
	if c.Field != "" {
		options["field"] = c.Field
	}
	var mask []string
	for _, given := range line.Path {
		if given.Flag != nil && settingOfFlag[given.Flag.Name] != "" {
			mask = append(mask, settingOfFlag[given.Flag.Name])
		}
	}
	for _, option := range slices.Sorted(maps.Keys(options)) {
		mask = append(mask, "options."+option)
	}
	if len(mask) == 0 {
		return errors.New("no setting is given: a new rotation needs --target, and --every 24h or --cron \"0 3 * * *\"")
	}
	req := &hizov1.SetRotationRequest{
		Vault: c.Secret.Vault, Path: c.Secret.Path, Target: c.Target, Options: options, EverySeconds: c.Every.Seconds(),
		Cron: c.Cron,
		Zone: c.TZ, Window: c.Window, GraceSeconds: c.Grace.Seconds(), WaitForConsumers: c.Wait,
		DeadlineSeconds: c.Deadline.Seconds(),
		RevokeIssued:    c.Revoke, UpdateMask: mask,
	}
	if c.DryRun {
		found, err := cl.Rotations().DryRunSettings(s.Ctx, req)
		return showFindings(s, found, err, fmt.Sprintf("a rotation of %s with these settings would fail", c.Secret))
	}
	resp, err := cl.Rotations().Set(s.Ctx, req)
	if err := showRotation(s, resp, err); err != nil {
		return err
	}
	if every, grace := resp.GetEverySeconds(), resp.GetGraceSeconds(); every > 0 && grace > every {
		s.Note("warning: the grace period (%s) is longer than --every (%s), and a rotation starts only after the "+
			"previous one has finished: lower --grace", display.Duration(grace), display.Duration(every))
	}
	return c.dryRun(s, cl)
}

// showRotation prints the rotation that an RPC returned, or returns err if the RPC failed.
func showRotation(s *cli.Session, r *hizov1.Rotation, err error) error {
	return s.ShowResult(r, err, rotationTable(r))
}

// formatNextRun formats when a rotation starts next.
func formatNextRun(r *hizov1.Rotation) string {
	if r.GetPaused() {
		return "paused"
	}
	if r.GetOverdue() {
		return cli.FormatTime(r.GetNextRunUnix()) + " (overdue)"
	}
	return cli.FormatTime(r.GetNextRunUnix())
}

// rotationTable shows the settings of a rotation, then its state.
func rotationTable(r *hizov1.Rotation) cli.Table {
	t := cli.Table{}
	t.Add("secret", r.GetVault()+"/"+r.GetPath())
	t.Add("target", r.GetTarget())
	for _, option := range slices.Sorted(maps.Keys(r.GetOptions())) {
		t.Add("  "+option, cli.FirstLine(r.GetOptions()[option]))
	}
	t.Add("when", display.Schedule(r))
	t.Add("old value", formatRetirement(r))
	t.Add("set by", r.GetBy())
	t.Add("next run", formatNextRun(r))
	t.Add("rotations", fmt.Sprint(r.GetAttempts()))
	t.Add("stage", r.GetStage())
	if r.GetVersion() != 0 {
		t.Add("version", fmt.Sprintf("%d, after %d", r.GetVersion(), r.GetOldVersion()))
		t.Add("began", cli.FormatTime(r.GetStartedUnix()))
	}
	if r.GetRetiresUnix() != 0 {
		label := "old value expires"
		if r.GetOneValue() {
			label = "old value expired"
		} else if r.GetWaitForConsumers() {
			label = "old value expires by"
		}
		t.Add(label, cli.FormatTime(r.GetRetiresUnix()))
	}
	if r.GetFailure() != "" {
		t.Add("failure", r.GetFailure())
		t.Add("failed", cli.FormatTime(r.GetFailedUnix()))
	}
	if r.GetDryRunFailure() != "" {
		t.Add("dry run failed", r.GetDryRunFailure())
	}
	for _, version := range r.GetServerMayHave() {
		text := fmt.Sprintf("version %d", version)
		switch pending := r.GetVersion() != 0 && r.GetPromotedUnix() == 0; {
		case pending && version == r.GetVersion():
			text += ", which is not served; `hizo secret put` cancels the attempt and keeps this version"
		case pending, version == r.GetVersion():
			text += ", which jobs are given"
		}
		t.Add("server may have", text)
	}
	if r.GetFailures() != 0 {
		t.Add("tries", fmt.Sprintf("%d, the next one at %s", r.GetFailures(), cli.FormatTime(r.GetRetryUnix())))
	}
	for _, c := range r.GetLagging() {
		t.Add("lags behind", fmt.Sprintf("%s %s at version %d, seen %s", c.GetPrincipal(), c.GetId(), c.GetVersion(),
			cli.FormatTime(c.GetSeenUnix())))
	}
	if n := r.GetLaggingOmitted(); n > 0 {
		t.Add("lags behind", fmt.Sprintf("and %d more", n))
	}
	if len(r.GetLagging()) > 0 && !r.GetWaitForConsumers() {
		t.Add("not waited for", "consumers that lag behind: set the rotation with --wait-for-consumers")
	}
	rotations.AddRecipients(&t, r)
	return t
}

// formatRetirement describes when the old value of a rotation expires.
func formatRetirement(r *hizov1.Rotation) string {
	text := "valid for " + display.Duration(r.GetGraceSeconds())
	if r.GetOneValue() {
		text = "expires when the new one is set, because the account holds one value"
		if r.GetGraceSeconds() == 0 && !r.GetWaitForConsumers() && !r.GetRevokeIssued() {
			return text
		}
		text += "; the rotation stays open for " + display.Duration(r.GetGraceSeconds())
	}
	if r.GetWaitForConsumers() {
		text += fmt.Sprintf(" and until its consumers have moved, %s at most",
			display.Duration(r.GetDeadlineSeconds()))
	}
	if r.GetRevokeIssued() {
		text += "; then its leases and its consumers' tokens are revoked"
	}
	return text
}

type listCmd struct {
	Vault string `arg:"" optional:"" help:"List only the rotations in this vault."`
}

func (c *listCmd) Run(s *cli.Session, cl *client.Client) error {
	l, err := cl.Rotations().List(s.Ctx, &hizov1.ListRotationsRequest{Vault: c.Vault})
	t := cli.Table{Head: []string{"SECRET", "TARGET", "WHEN", "NEXT RUN", "STAGE", "FAILURE"}}
	for _, r := range l.GetRotations() {
		failure := r.GetFailure()
		if failure == "" && r.GetDryRunFailure() != "" {
			failure = "dry run: " + r.GetDryRunFailure()
		}
		t.Add(r.GetVault()+"/"+r.GetPath(), r.GetTarget(), display.Schedule(r), formatNextRun(r), r.GetStage(),
			cli.OrDash(failure))
	}
	return s.ShowResult(l, err, t)
}

type statusCmd struct{ rotationOf }

func (c *statusCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.Rotations().Get(s.Ctx, &hizov1.GetRotationRequest{Vault: c.Secret.Vault, Path: c.Secret.Path})
	return showRotation(s, resp, err)
}

type pauseCmd struct{ rotationOf }

func (c *pauseCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.Rotations().Pause(s.Ctx, c.request())
	return showRotation(s, resp, err)
}

type resumeCmd struct{ rotationOf }

func (c *resumeCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.Rotations().Resume(s.Ctx, c.request())
	return showRotation(s, resp, err)
}

type historyCmd struct{ rotationOf }

func (c *historyCmd) Run(s *cli.Session, cl *client.Client) error {
	h, err := cl.Rotations().History(s.Ctx, c.request())
	t := cli.Table{
		Head: []string{"ROTATION", "VERSION", "BEGAN", "CURRENT SINCE", "ENDED", "OUTCOME", "FAILURES", "DETAIL"},
	}
	for _, a := range h.GetAttempts() {
		t.Add(fmt.Sprint(a.GetNumber()), cli.FormatVersion(a.GetVersion()), cli.FormatTime(a.GetStartedUnix()),
			cli.FormatTime(a.GetPromotedUnix()),
			cli.FormatTime(a.GetEndedUnix()), a.GetOutcome(), fmt.Sprint(a.GetFailures()), cli.OrDash(a.GetDetail()))
	}
	return s.ShowResult(h, err, t)
}

type deleteCmd struct {
	rotationOf
	Force bool `help:"Delete the schedule even while a rotation is in progress. Its new value is kept as an old version, because the server may already have it."`
	Yes   bool `help:"Skip the confirmation prompt."`
}

func (c *deleteCmd) Run(s *cli.Session, cl *client.Client) error {
	if err := s.Confirm(fmt.Sprintf("Delete the rotation of %s?", c.Secret), c.Yes); err != nil {
		return err
	}
	d, err := cl.Rotations().Delete(s.Ctx, &hizov1.DeleteRotationRequest{
		Vault: c.Secret.Vault, Path: c.Secret.Path, Force: c.Force,
	})
	return s.ShowResult(d, err, cli.Pair("deleted", "the rotation of "+c.Secret.String()))
}
