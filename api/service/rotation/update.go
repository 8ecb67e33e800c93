package rotation

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
	rotation "github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// maxUpdateMask is enough to remove all options and to set as many others.
const maxUpdateMask = 3 * fsm.MaxRotationOptions

// setSubjects returns what a caller must be authorized for to store these settings. The rotation
// will use the admin credential. That requires its own permission, and is audited separately.
func setSubjects(set gate.Subject, settings *hizov1.SetRotationRequest) ([]gate.Subject, error) {
	set.Detail = "target " + request.Truncate(settings.GetTarget(), maxTargetKind)
	admin := settings.GetOptions()[rotation.OptionAdmin]
	if admin == "" {
		return []gate.Subject{set}, nil
	}
	where, err := grant.ParseAdmin(settings.GetVault(), admin)
	if err != nil {
		return nil, err
	}
	use, err := request.OnSecret(policy.RotationUse, where.Vault, where.Path)
	use.Detail = "for the rotation of " + set.Name
	return []gate.Subject{set, use}, err
}

// withStored completes a request that has an update mask with the stored settings, and returns
// their MAC. If there are none, it returns the request as it is. So it does if they were tampered
// with, because storing them again would give them a valid MAC.
func withStored(a *gate.Attempt, req *hizov1.SetRotationRequest) (*hizov1.SetRotationRequest, []byte, error) {
	object := fsm.ObjRotation(req.GetVault(), req.GetPath())
	have, ok := a.Store.Rotation(req.GetVault(), req.GetPath())
	if !ok {
		a.DependOn(object) // do not overwrite a rotation that is created concurrently
		if have, ok = a.Store.Rotation(req.GetVault(), req.GetPath()); !ok {
			return req, nil, nil
		}
	}
	if err := a.VerifyMAC(have, have.MAC, object); errors.Is(err, keyring.ErrMAC) {
		return req, nil, nil
	} else if err != nil {
		return nil, nil, err
	}
	merged, err := mergeSettings(req, &have)
	return merged, have.MAC, err
}

// mergeSettings returns the settings of `have`, with those in the request's update mask replaced.
func mergeSettings(req *hizov1.SetRotationRequest, have *fsm.Rotation) (*hizov1.SetRotationRequest, error) {
	named := func(field string) bool { return slices.Contains(req.GetUpdateMask(), field) }
	out := &hizov1.SetRotationRequest{
		Vault: req.GetVault(), Path: req.GetPath(), Target: have.Target, Options: map[string]string{},
		EverySeconds: have.Every / 1000, Cron: have.Cron, Zone: have.Zone, Window: have.Window,
		GraceSeconds: have.Grace / 1000, WaitForConsumers: have.Wait, DeadlineSeconds: have.Deadline / 1000,
		RevokeIssued: have.RevokeIssued,
	}
	if !named("options") && (!named("target") || req.GetTarget() == have.Target) {
		maps.Copy(out.Options, have.Options.Map())
	}
	if named("every_seconds") || named("cron") { // each replaces the other
		out.EverySeconds, out.Cron = 0, ""
	}
	if named("wait_for_consumers") && !req.GetWaitForConsumers() {
		out.DeadlineSeconds = 0
	}
	if have.OneValue && !have.RevokeIssued { // parseRotation chose the stored grace period, not a user
		out.GraceSeconds = req.GetGraceSeconds()
	}
	if len(req.GetUpdateMask()) > maxUpdateMask {
		return nil, apierror.Invalid("update_mask", "at most %d entries", maxUpdateMask)
	}
	for _, field := range req.GetUpdateMask() {
		switch field {
		case "target":
			out.Target = req.GetTarget()
		case "options":
			maps.Copy(out.Options, req.GetOptions())
		case "every_seconds":
			out.EverySeconds = req.GetEverySeconds()
		case "cron":
			out.Cron = req.GetCron()
		case "zone":
			out.Zone = req.GetZone()
		case "window":
			out.Window = req.GetWindow()
		case "grace_seconds":
			out.GraceSeconds = req.GetGraceSeconds()
		case "wait_for_consumers":
			out.WaitForConsumers = req.GetWaitForConsumers()
		case "deadline_seconds":
			out.DeadlineSeconds = req.GetDeadlineSeconds()
		case "revoke_issued":
			out.RevokeIssued = req.GetRevokeIssued()
		default:
			option, ok := strings.CutPrefix(field, "options.")
			if !ok {
				return nil, apierror.Invalid("update_mask", "an entry is the name of a setting, or options.NAME")
			}
			if out.Options[option] = req.GetOptions()[option]; out.GetOptions()[option] == "" {
				delete(out.Options, option)
			}
		}
	}
	// parseRotation would raise the deadline to the grace period, and the chosen one would be lost.
	chosen := have.Deadline != max(defaultDeadline.Milliseconds(), have.Grace)
	if d := out.GetDeadlineSeconds(); chosen && !named("deadline_seconds") && d != 0 && out.GetGraceSeconds() > d {
		return nil, apierror.Invalid("grace", "the grace period is longer than the deadline: set --deadline too")
	}
	return out, nil
}
