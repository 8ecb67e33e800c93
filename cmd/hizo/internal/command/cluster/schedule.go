package cluster

import (
	"errors"
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type scheduleCmd struct {
	Set  scheduleSetCmd  `cmd:"" help:"Set or remove a schedule."`
	List scheduleListCmd `cmd:"" help:"List schedules, running key rotations, and the vaults whose data keys still use an older key."`
}

type scheduleSetCmd struct {
	Subject string       `arg:"" help:"Keys to rotate: root, node-shares, key-holder-shares, certificates, vaults, or vault/NAME."`
	Every   cli.Duration `placeholder:"DURATION" help:"Interval between rotations, such as 720h."`
	Cron    string       `placeholder:"EXPR" help:"Cron expression, for example \"0 3 1 * *\"."`
	TZ      string       `name:"tz" placeholder:"ZONE" help:"Time zone of --cron and --window (default UTC)."`
	Window  string       `placeholder:"TEXT" help:"Time window in which rotations can start, such as \"Sat,Sun 00:00-24:00\"."`
	Off     bool         `help:"Remove the schedule."`
}

func (c *scheduleSetCmd) Run(s *cli.Session, cl *client.Client) error {
	req := &hizov1.SetKeyScheduleRequest{Subject: c.Subject}
	if !c.Off {
		req.Schedule = &hizov1.KeySchedule{EverySeconds: c.Every.Seconds(), Cron: c.Cron, Zone: c.TZ, Window: c.Window}
	} else if c.Every != 0 || c.Cron != "" {
		return errors.New("--off removes the schedule: leave out --every and --cron")
	}
	k, err := cl.Keys().SetKeySchedule(s.Ctx, req)
	return s.ShowResult(k, err, keyTable(k))
}

func scheduleText(k *hizov1.KeySchedule) string {
	if k == nil {
		return "on demand"
	}
	text := k.GetCron()
	if text == "" {
		text = "every " + cli.FormatSeconds(k.GetEverySeconds())
	}
	if k.GetWindow() != "" {
		text += " in " + k.GetWindow()
	}
	if k.GetZone() != "" {
		text += " " + k.GetZone()
	}
	return text
}

type scheduleListCmd struct{}

func (scheduleListCmd) Run(s *cli.Session, cl *client.Client) error {
	l, err := cl.Keys().ListKeyRotations(s.Ctx, &hizov1.ListKeyRotationsRequest{})
	t := keyTable(l.GetRotations()...)
	if len(l.GetVaults()) > 0 {
		t.Add("", "", "", "", "")
		t.Add("VAULT", "GENERATION", "DATA KEYS", "UNDER OLDER ONES", "OLDER GENERATIONS")
	}
	for _, v := range l.GetVaults() {
		t.Add(v.GetVault(), fmt.Sprint(v.GetKeyGeneration()), fmt.Sprint(v.GetDataKeys()),
			fmt.Sprint(v.GetStaleDataKeys()), fmt.Sprint(v.GetOlderGenerations()))
	}
	return s.ShowResult(l, err, t)
}
