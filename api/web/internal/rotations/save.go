package rotations

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// readSettings converts the form to a request. Its update mask leaves out the options that the
// target does not describe, so those that were set with the CLI are kept.
func readSettings(r *frame.Request) (*hizov1.SetRotationRequest, error) {
	of, err := name.ParseResource(r.Get("name"))
	if err != nil {
		return nil, frame.OnField("name", err)
	}
	req := &hizov1.SetRotationRequest{
		Vault: of.Vault, Path: of.Path, Target: r.Get("target"), Zone: r.Get("zone"), Window: r.Get("window"),
		WaitForConsumers: r.Get("wait") != "", RevokeIssued: r.Get("revoke-issued") != "",
		UpdateMask: []string{
			"target", "every_seconds", "cron", "zone", "window", "grace_seconds", "wait_for_consumers",
			"deadline_seconds", "revoke_issued",
		},
	}
	durations := map[string]*int64{"grace": &req.GraceSeconds}
	if r.Get("every") != "cron" {
		durations["every"] = &req.EverySeconds
	} else if req.Cron = r.Get("cron"); req.Cron == "" {
		return nil, frame.InvalidField("cron", "Enter a cron expression, such as `0 3 * * *`.")
	}
	if req.WaitForConsumers {
		durations["deadline"] = &req.DeadlineSeconds
	}
	for field, into := range durations {
		if *into, err = strconv.ParseInt(r.Get(field), 10, 64); err != nil {
			return nil, frame.InvalidField(field, "Choose a duration from the list.")
		}
	}
	targets, err := describeTargets(r)
	if err != nil {
		return nil, err
	}
	target := findTarget(targets, req.Target)
	if target == nil {
		return nil, frame.InvalidField("target", "Choose a target from the list.")
	}
	return req, readOptions(r, target, req)
}

// readOptions adds the form's options to req. It leaves out those of another mode, which the form
// hides.
func readOptions(r *frame.Request, target *hizov1.RotationTarget, req *hizov1.SetRotationRequest) error {
	req.Options = map[string]string{}
	for _, o := range target.Options {
		req.UpdateMask = append(req.UpdateMask, "options."+o.Name)
		value := strings.ReplaceAll(r.Get(optionPrefix+o.Name), "\r\n", "\n")
		switch {
		case o.Mode != "" && o.Mode != r.Get(optionPrefix+modeOption):
		case value == "" && o.Required:
			return frame.InvalidField(optionPrefix+o.Name, "This field is required.")
		case value == "":
		case o.Type == "secret":
			if secret, err := name.ParseResource(value); err != nil || secret.Vault != req.Vault {
				return frame.InvalidField(optionPrefix+o.Name, "Enter a secret in the same vault, as VAULT/PATH.")
			}
			req.Options[o.Name] = value
		// Always send the mode, because the server would otherwise keep the stored one.
		case o.Choices == nil || value != o.DefaultValue || o.Name == modeOption:
			req.Options[o.Name] = value
		}
	}
	return nil
}

// namedOption finds the option that a target's error is about: "option NAME", or an example such as
// ": NAME=a,b".
var namedOption = regexp.MustCompile(`\boptions? (\w+)|: (\w+)=[^ ]*$`)

// markField makes an error about the settings mark the field that caused it.
func markField(req *hizov1.SetRotationRequest, err error) error {
	switch frame.InfoOf(err)[hizov1.InfoField] {
	case "options":
		if m := namedOption.FindStringSubmatch(frame.ErrorMessage(err)); m != nil {
			return frame.OnField(optionPrefix+m[1]+m[2], err)
		}
	case "schedule":
		for _, field := range []string{"zone", "window"} {
			if strings.Contains(frame.ErrorMessage(err), field) {
				return frame.OnField(field, err)
			}
		}
		if req.Cron != "" {
			return frame.OnField("cron", err)
		}
	}
	return err
}

// setCommand returns the command that stores the settings. `stored` holds the names of the options
// that the rotation has now.
func setCommand(secret string, req *hizov1.SetRotationRequest, stored []string) string {
	args := []string{secret, "--target", req.Target}
	for _, option := range slices.Compact(slices.Sorted(slices.Values(
		slices.AppendSeq(slices.Clone(stored), maps.Keys(req.Options))))) {
		value := req.Options[option]
		if strings.HasPrefix(value, "@") { // the CLI would read a file, and send it to the cluster
			value = "VALUE"
		}
		args = append(args, "--option", option+"="+value)
	}
	if req.Cron != "" {
		args = append(args, "--cron", req.Cron)
	} else {
		args = append(args, "--every", frame.DurationFlag(req.EverySeconds))
	}
	if req.Zone != "" {
		args = append(args, "--tz", req.Zone)
	}
	if req.Window != "" {
		args = append(args, "--window", req.Window)
	}
	args = append(args, "--grace", frame.DurationFlag(req.GraceSeconds))
	if req.WaitForConsumers {
		args = append(args, "--wait-for-consumers")
	} else {
		args = append(args, "--wait-for-consumers=false")
	}
	if req.DeadlineSeconds != 0 {
		args = append(args, "--deadline", frame.DurationFlag(req.DeadlineSeconds))
	}
	if req.RevokeIssued {
		args = append(args, "--revoke-issued")
	}
	return frame.Command("hizo rotation set", args...)
}

// findingGroup holds the findings that have the same result.
type findingGroup struct {
	Badge    badge
	Findings []*hizov1.RotationFinding
}

// reportView is the result of a dry run.
type reportView struct {
	Failed, Warnings, Passed, Unchecked findingGroup
	GapMillis                           int64
	Command                             string
}

func dryRun(r *frame.Request) (frame.Outcome, error) {
	req, err := readSettings(r)
	if err != nil {
		return frame.Outcome{}, err
	}
	report, err := hizov1.NewRotationServiceClient(r.Conn).DryRunSettings(r.Ctx, req)
	if err != nil {
		return frame.Outcome{}, markField(req, err)
	}
	group := func(result string, b badge) findingGroup {
		return findingGroup{b, slices.DeleteFunc(slices.Clone(report.Findings), func(f *hizov1.RotationFinding) bool {
			return f.Result != result
		})}
	}
	return frame.Outcome{Block: "rotations-report", Into: "dry-run", Data: reportView{
		Failed:    group("fails", badge{"Failed", "bad", "fail"}),
		Warnings:  group("warning", badge{"Warning", "warn", "warn"}),
		Passed:    group("ok", badge{"Passed", "good", "ok"}),
		Unchecked: group("not checked", badge{"Not checked", "", "skip"}),
		GapMillis: report.GapMillis,
		Command:   setCommand(req.Vault+"/"+req.Path, req, r.PostForm["stored-option"]),
	}}, nil
}

func save(r *frame.Request) (frame.Outcome, error) {
	req, err := readSettings(r)
	if err != nil {
		return frame.Outcome{}, err
	}
	of := name.Resource{Vault: req.Vault, Path: req.Path}
	stored, err := getRotation(r, of)
	question := ""
	switch opened := r.Get("stored"); {
	case err != nil && frame.ReasonOf(err) != hizov1.ReasonNotFound:
		return frame.Outcome{}, err
	case err != nil && opened != "":
		question = fmt.Sprintf("Another user has removed the rotation of `%s` since you opened this form.", of)
	case err != nil:
	case opened == "", stored.GetTarget() != req.Target: // the target can come from a link
		question = fmt.Sprintf("`%s` already has a rotation, with the target `%s`.", of, stored.GetTarget())
	case opened != digestOf(stored):
		question = fmt.Sprintf("The rotation of `%s` has been changed since you opened this form.", of)
	}
	if question != "" && r.Answer("replace") == "" {
		return r.Ask("replace", question, frame.Choice{Value: "yes", Label: "Save these settings"}), nil
	}
	rotations := hizov1.NewRotationServiceClient(r.Conn)
	if _, err := rotations.Set(r.Step(0), req); err != nil {
		return frame.Outcome{}, markField(req, err)
	}
	message := fmt.Sprintf("The rotation of %s is saved.", of)
	if r.Get("run") != "" {
		started, err := rotations.Run(r.Step(1), &hizov1.RunRotationRequest{Vault: of.Vault, Path: of.Path})
		if frame.IsTransient(err) {
			return frame.Outcome{}, err
		} else if err != nil {
			return frame.Outcome{Message: message + " It could not be started: " + frame.ErrorMessage(err)}, nil
		}
		message += fmt.Sprintf(" Rotation %d is in progress.", started.Attempt)
	}
	return frame.Outcome{Message: message}, nil
}
