package rotations

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

const (
	defaultTarget = "postgresql"
	optionPrefix  = "option." // of the form fields that hold a target's options
	modeOption    = "mode"

	// The form suggests the names of this many secrets, from this many vaults. Others can be typed.
	maxSuggestions     = 500
	maxSuggestedVaults = 10
)

// optionField is a form field for an option of a target.
type optionField struct {
	*hizov1.RotationTarget_Option
	Value string
}

// settingsView is the data of the dialog that sets up or edits a rotation.
type settingsView struct {
	Name    string           // of the secret; "" if the user has yet to choose it
	Stored  bool             // whether the rotation exists
	Current *hizov1.Rotation // the stored or the default settings
	Secrets []string         // suggestions

	Targets                   []selectOption
	Mode                      *optionField // nil if the target has only one strategy
	Basic, ForMode, Advanced  []optionField
	Intervals, Graces, Limits []selectOption
}

func loadSettings(r *frame.Request) (frame.Page, error) {
	view := settingsView{Name: r.Get("name"), Current: &hizov1.Rotation{
		Target: defaultTarget, EverySeconds: 30 * day, GraceSeconds: 10 * minute, WaitForConsumers: true,
	}}
	page := frame.Page{Title: "Set up rotation", Subtitle: view.Name, Data: &view}
	vault := r.CurrentVault()
	if view.Name != "" {
		of, err := name.ParseResource(view.Name)
		if err != nil {
			return page, err
		}
		if stored, err := getRotation(r, of); err == nil {
			page.Title, view.Stored, view.Current = "Edit rotation", true, stored
		} else if frame.ReasonOf(err) != hizov1.ReasonNotFound {
			return page, err
		}
		vault = of.Vault
	}
	if !mayChange(r.Viewer, vault) {
		return page, errNotEngineer
	}
	targets, err := describeTargets(r)
	if err != nil {
		return page, err
	}
	if len(targets) == 0 {
		return page, frame.Invalid("This node was started without rotation targets.")
	}
	target := cmp.Or(findTarget(targets, r.Get("target")), findTarget(targets, view.Current.Target), targets[0])
	for _, t := range targets {
		view.Targets = append(view.Targets, selectOption{t.Kind, t.Title, t == target})
	}
	view.addOptions(target)
	view.addSchedule()
	page.Commands = view.commands(target)
	view.Secrets, err = suggestSecrets(r, vault)
	return page, err
}

// describeTargets returns the kinds of target, sorted by their titles.
func describeTargets(r *frame.Request) ([]*hizov1.RotationTarget, error) {
	all, err := hizov1.NewRotationServiceClient(r.Conn).DescribeTargets(r.Ctx, &hizov1.DescribeTargetsRequest{})
	title := func(t *hizov1.RotationTarget) string { return strings.ToLower(t.Title) }
	slices.SortFunc(all.GetTargets(), frame.By(title))
	return all.GetTargets(), err
}

// findTarget returns nil if there is no target of that kind.
func findTarget(targets []*hizov1.RotationTarget, kind string) *hizov1.RotationTarget {
	if i := slices.IndexFunc(targets, func(t *hizov1.RotationTarget) bool { return t.Kind == kind }); i >= 0 {
		return targets[i]
	}
	return nil
}

// addOptions sorts the target's options into the parts of the form.
func (v *settingsView) addOptions(target *hizov1.RotationTarget) {
	for _, o := range target.Options {
		f := optionField{RotationTarget_Option: o}
		switch stored := v.Stored && v.Current.Target == target.Kind; {
		case stored && o.Choices != nil:
			f.Value = cmp.Or(v.Current.Options[o.Name], o.DefaultValue)
		case stored:
			f.Value = v.Current.Options[o.Name]
		case o.Choices != nil:
			f.Value = o.Choices[0].Value
		}
		switch {
		case o.Advanced:
			v.Advanced = append(v.Advanced, f)
		case o.Name == modeOption:
			v.Mode = &f
		case o.Mode != "":
			v.ForMode = append(v.ForMode, f)
		default:
			v.Basic = append(v.Basic, f)
		}
	}
}

func (v *settingsView) addSchedule() {
	c := v.Current
	grace := c.GraceSeconds
	if c.OneValue && !c.RevokeIssued { // the server has set it to 0, which would be a bad choice for another mode
		grace = 10 * minute
	}
	v.Intervals = durationOptions(cmp.Or(c.EverySeconds, -1), frame.Interval,
		hour, 12*hour, day, 7*day, 14*day, 30*day, 60*day, 90*day, 180*day)
	v.Intervals = append(v.Intervals, selectOption{"cron", "Cron expression", c.Cron != ""})
	v.Graces = durationOptions(grace, frame.Duration, 0, minute, 10*minute, hour, 6*hour, day, 7*day)
	v.Limits = durationOptions(cmp.Or(c.DeadlineSeconds, day), frame.Duration, hour, 6*hour, day, 3*day, 7*day, 30*day)
}

// settingsOf returns the request that would store a rotation's settings again.
func settingsOf(c *hizov1.Rotation) *hizov1.SetRotationRequest {
	return &hizov1.SetRotationRequest{
		Target: c.Target, Options: c.Options, EverySeconds: c.EverySeconds, Cron: c.Cron, Zone: c.Zone,
		Window: c.Window, GraceSeconds: c.GraceSeconds, WaitForConsumers: c.WaitForConsumers,
		DeadlineSeconds: c.DeadlineSeconds, RevokeIssued: c.RevokeIssued,
	}
}

// digestOf identifies a rotation's settings. Unlike its revision, it does not change while the
// rotation runs.
func digestOf(c *hizov1.Rotation) string {
	encoded, _ := proto.MarshalOptions{Deterministic: true}.Marshal(settingsOf(c)) // cannot fail: c was decoded
	return fmt.Sprintf("%.16x", sha256.Sum256(encoded))
}

// Digest identifies the settings that the form begins with.
func (v *settingsView) Digest() string { return digestOf(v.Current) }

// commands returns the commands that test and store the settings that the form begins with.
func (v *settingsView) commands(target *hizov1.RotationTarget) []string {
	c, req := v.Current, settingsOf(v.Current)
	req.Target = target.Kind
	if !v.Stored || c.Target != target.Kind {
		req.Options = map[string]string{}
		for _, o := range target.Options {
			if o.Type == "secret" {
				req.Options[o.Name] = "VAULT/PATH"
			} else if o.Required && (o.Mode == "" || o.Mode == v.Mode.Value) {
				req.Options[o.Name] = cmp.Or(o.Example, strings.ToUpper(o.Name))
			}
		}
	}
	command := setCommand(cmp.Or(v.Name, "VAULT/PATH"), req, nil)
	return []string{command + " --dry-run", command}
}

// suggestSecrets returns names of secrets in a vault, or in the vaults that the user manages if
// `vault` is "".
func suggestSecrets(r *frame.Request, vault string) (names []string, err error) {
	vaults := []string{vault}
	if vault == "" {
		if vaults, err = r.Vaults(policy.SecurityEngineer); err != nil {
			return nil, err
		}
		vaults = vaults[:min(len(vaults), maxSuggestedVaults)]
	}
	for _, vault := range vaults {
		list, err := hizov1.NewSecretServiceClient(r.Conn).List(r.Ctx,
			&hizov1.ListSecretsRequest{Vault: vault, Limit: uint32(maxSuggestions / len(vaults))})
		if err != nil && !frame.IsDenied(err) {
			return nil, err
		}
		for _, item := range list.GetItems() {
			names = append(names, vault+"/"+item.Path)
		}
	}
	return names, nil
}
