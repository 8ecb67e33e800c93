package audit

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/rotations"
)

type whatCmd struct {
	Principal string        `arg:"" help:"Identity to report on, as user/NAME or workload/VAULT/NAME."`
	Claim     cli.ClaimFlag `placeholder:"NAME=VALUE" help:"Show only values received by logins with this claim, such as slurm.job=42. Requires the Auditor role."`
	cli.TimeRange
	Valid  bool `help:"Omit values that have expired, or were revoked or rotated."`
	Limit  int  `xor:"all" help:"Show at most this many values (default: all)."`
	Rotate bool `xor:"all" help:"Start the rotations and revoke the leases that invalidate these values. Exits with 2 if manual steps remain."`
}

func (c *whatCmd) Run(s *cli.Session, cl *client.Client) error {
	query := &hizov1.WhatRequest{
		Principal: c.Principal, Claim: string(c.Claim), SinceUnixMs: int64(c.Since), UntilUnixMs: int64(c.Until),
	}
	found, seen := &hizov1.WhatResponse{}, map[string]bool{}
	t := cli.Table{Head: []string{"VALUE", "FIELD", "HOW", "LAST", "STATE", "REMEDY", "WHY"}}
	for more := true; more; more = found.NextBefore != 0 && (c.Limit <= 0 || len(found.Values) < c.Limit) {
		query.Limit = cli.PageSize(c.Limit, len(found.Values))
		page, err := cl.Audit().What(s.Ctx, query)
		if err != nil {
			return err
		}
		for _, v := range page.Values {
			if r := v.GetLast(); !seen[v.Key] && (!c.Valid || v.Remedy != "") {
				seen[v.Key], found.Values = true, append(found.Values, v)
				t.Add(cli.WithVersion(r.GetResource(), r.GetVersion()), cmp.Or(r.GetField(), "*"), r.GetHow(),
					cli.FormatTime(r.GetTimeUnixMs()/1000), v.State, cli.OrDash(v.Remedy), v.Why)
			}
		}
		found.NextBefore, found.Gap = page.NextBefore, page.Gap
		query.Before, query.Continuation = page.NextBefore, page.Continuation
	}
	noteIncomplete(s, found.NextBefore, found.Gap)
	if err := s.Show(found, t); err != nil {
		return err
	}
	if c.Rotate {
		return applyRemedies(s, cl, found.Values, found.Gap)
	}
	if s.Flags.Format == "table" && slices.ContainsFunc(found.Values, func(v *hizov1.ReceivedValue) bool {
		return v.Remedy == "rotate" || v.Remedy == "revoke"
	}) {
		s.Note("to rotate and revoke all of that, first revoke the access of %s, then repeat this command with --rotate", c.Principal)
	}
	return nil
}

// applyRemedies invalidates secret values that an identity has received. Each value's Remedy field
// names the action that invalidates it, such as a rotation. Identical actions run only once. If an
// action fails, the remaining ones still run.
func applyRemedies(s *cli.Session, cl *client.Client, values []*hizov1.ReceivedValue, gap *hizov1.AuditGap) error {
	done, code := map[[3]string]bool{}, 0
	for _, v := range values {
		r := v.GetLast()
		step := [3]string{v.Remedy, r.GetResource(), r.GetId()}
		if v.Remedy == "" || done[step] {
			continue
		}
		done[step] = true
		var did string
		var err error
		switch v.Remedy {
		case "rotate":
			did, err = startRotation(s, cl, r.GetResource())
		case "revoke":
			did = "revoked the lease " + r.GetId()
			_, err = cl.Leases().Revoke(s.Ctx, &hizov1.RevokeLeasesRequest{Id: r.GetId()})
		case "wait":
			did = v.Why
		default:
			err = &cli.RotationFailedError{
				Text: "no rotation invalidates this value: change it on the server that accepts it, and store the new one",
			}
		}
		if err != nil && s.Ctx.Err() != nil {
			return err
		}
		if err != nil {
			text, failed := cli.DescribeError(err)
			did, code = "left to do: "+text, max(code, failed, cli.ExitRejected)
		}
		s.Note("%s", display.Printable(r.GetResource()+": "+did))
	}
	if gap != nil {
		s.Note("left to do: %s", cli.ArchiveAdvice(gap))
		code = max(code, cli.ExitRejected)
	}
	if code != 0 {
		return &cli.ExitError{Code: code}
	}
	return nil
}

func startRotation(s *cli.Session, cl *client.Client, secret string) (string, error) {
	var parsed cli.SecretName
	if err := parsed.UnmarshalText([]byte(secret)); err != nil {
		return "", err
	}
	before, err := cl.Rotations().Get(s.Ctx, &hizov1.GetRotationRequest{Vault: parsed.Vault, Path: parsed.Path})
	if err != nil {
		return "", err
	}
	asked, err := rotations.Start(s, cl, parsed, rotations.Options{}, before)
	return fmt.Sprintf("started rotation %d; the old value is valid until that has finished: `hizo rotation status %s`",
		asked.GetAttempt(), secret), err
}
