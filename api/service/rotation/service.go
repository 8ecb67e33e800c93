// Package rotation implements RotationService, which configures, starts, pauses, dry-runs and
// follows the rotation of secrets. Package cluster/rotate performs the rotations on the leader.
package rotation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/schedule"
	rotation "github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/fsm"
)

// Engine is the part of *rotate.Engine that the service uses.
type Engine interface {
	// Check validates the options of a rotation target.
	Check(kind string, options map[string]string) error
	// Destinations returns the entries that the vault's allowlist must contain for a rotation to
	// reach its target.
	Destinations(kind string, options map[string]string) []string
	// CheckQuota returns an error if a vault's quota keeps its rotations from starting.
	CheckQuota(store *fsm.Store, vault string) error
	// Complete returns the options of r, with the target's defaults filled in.
	Complete(ctx context.Context, n cluster.Leader, r fsm.Rotation) (map[string]string, error)
	// HoldsOneValue reports whether setting a new value at the target invalidates the old value.
	// The result is stored in r.OneValue.
	HoldsOneValue(r fsm.Rotation) bool
	// Describe returns the description of each kind of target.
	Describe() map[string]rotation.Description
	// DryRun checks a rotation without changing anything.
	DryRun(ctx context.Context, n cluster.Leader, r fsm.Rotation) (rotation.Report, error)
}

// Config holds the dependencies of a Service.
type Config struct {
	Gate    *gate.Gate
	Limits  *request.Limits
	Context context.Context // canceled when the server shuts down
	Leader  cluster.Leader
	Engine  Engine        // rotation engine; nil disables secret rotation
	Probes  request.Slots // limits the calls that contact another server on demand
}

// Service implements hizov1.RotationServiceServer.
type Service struct {
	hizov1.UnimplementedRotationServiceServer
	gate    *gate.Gate
	node    cluster.Leader // passed to the engine, which uses it to audit the secrets that it reads
	limits  *request.Limits
	engine  Engine          // nil if this node has no rotation targets configured
	ctx     context.Context // canceled when the server shuts down
	follows request.Slots
	probes  request.Slots
}

// New returns the service.
func New(c Config) *Service {
	return &Service{
		gate:    c.Gate,
		limits:  c.Limits,
		ctx:     c.Context,
		node:    c.Leader,
		engine:  c.Engine,
		follows: request.NewSlots(maxFollows, maxFollows, "too many streams follow a rotation"),
		probes:  c.Probes,
	}
}

// Defaults and limits for rotations.
const (
	defaultDeadline = 24 * time.Hour
	maxGrace        = 90 * 24 * time.Hour
	maxPollWait     = 3 * time.Second // must be shorter than the client's request timeout
	maxTargetKind   = 64              // maximum length of the target name in an audit record, in bytes
	maxDestinations = 512             // maximum length of the list of servers in an audit record, in bytes
)

// Set creates or updates the rotation of a secret.
func (s *Service) Set(ctx context.Context, req *hizov1.SetRotationRequest) (*hizov1.Rotation, error) {
	call, err := s.settingsCall(ctx, req, "", func(set *fsm.RotationSet) fsm.Body { return set })
	if err != nil {
		return nil, err
	}
	call.Mutation = req
	res, err := s.gate.Do(ctx, call)
	if err != nil {
		return nil, err
	}
	return s.loadRotation(ctx, res, req.GetVault(), req.GetPath())
}

// settingsCall returns a call that authorizes and validates the settings in req. If they are
// accepted, it passes the command that would store them to `accept`, and commits what that returns.
// The audit record has `detail` or else the schedule, and the servers that get credentials, which the
// state does not keep.
func (s *Service) settingsCall(
	ctx context.Context, req *hizov1.SetRotationRequest, detail string, accept func(*fsm.RotationSet) fsm.Body,
) (*gate.Call, error) {
	t, err := request.OnSecret(policy.RotationSet, req.GetVault(), req.GetPath())
	if err != nil {
		return nil, err
	}
	// Validate the parts of the request that need no state before it is authorized and audited.
	if _, err := mergeSettings(req, &fsm.Rotation{}); err != nil {
		return nil, err
	}
	if _, err := setSubjects(t, req); err != nil {
		return nil, err
	}
	var (
		settings *hizov1.SetRotationRequest // req, completed with the stored settings
		base     []byte                     // MAC of those stored settings
	)
	call := &gate.Call{}
	call.Prepare = func(a *gate.Attempt) (err error) {
		settings, base, call.Detail = req, nil, detail
		// Stored settings must not influence what an unauthorized caller is told.
		if len(req.GetUpdateMask()) > 0 && s.gate.Allows(a, t) {
			if settings, base, err = withStored(a, req); err != nil {
				return err
			}
		}
		a.Subjects, err = setSubjects(t, settings)
		return err
	}
	call.Body = func(a *gate.Attempt) (fsm.Body, error) {
		r, err := s.buildRotation(ctx, a, settings)
		if err != nil {
			return nil, err
		}
		if detail == "" {
			call.Detail = fmt.Sprintf("%s, grace %s", schedule.Spec{
				Every: time.Duration(r.Every) * time.Millisecond, Cron: r.Cron, Zone: r.Zone, Window: r.Window,
			}, time.Duration(r.Grace)*time.Millisecond)
		}
		if to := s.engine.Destinations(r.Target, r.Options.Map()); len(to) > 0 {
			call.Detail += "; contacts " + request.Truncate(strings.Join(to, ", "), maxDestinations)
		}
		return accept(&fsm.RotationSet{Rotation: *r, Base: base}), nil
	}
	return call, nil
}

// buildRotation checks complete settings for an authorized caller, and returns them with their MAC.
func (s *Service) buildRotation(
	ctx context.Context, a *gate.Attempt, req *hizov1.SetRotationRequest,
) (*fsm.Rotation, error) {
	if _, ok := a.Store.Vault(req.GetVault()); !ok {
		return nil, apierror.NotFound("vault %s not found: create it with `hizo vault create`", req.GetVault())
	}
	if req.GetTarget() == "" || req.GetEverySeconds() == 0 && req.GetCron() == "" {
		return nil, apierror.Invalid("request", "a rotation needs a target and a schedule: "+
			"pass --target, and --every 24h or --cron \"0 3 * * *\"")
	}
	if err := grant.CheckRevealable(a, req.GetTarget(), a.Subjects...); err != nil {
		return nil, err
	}
	if s.engine == nil {
		return nil, errNoTargets()
	}
	needed := s.engine.Destinations(req.GetTarget(), req.GetOptions())
	if err := grant.CheckAllowlist(ctx, a, req.GetVault(), needed...); err != nil {
		return nil, err
	}
	// Check the options only after authorization, because the error messages reveal this node's
	// configuration.
	r, err := s.parseRotation(ctx, req)
	if err != nil {
		return nil, err
	}
	next, ok := r.schedule.Next(time.UnixMilli(a.Now))
	if !ok {
		return nil, apierror.Invalid("cron", "the schedule has no next run")
	}
	if err := s.checkTotalSize(a.Store, &r.Rotation); err != nil {
		return nil, err
	}
	if err := checkActiveAttempt(a, &r.Rotation); err != nil {
		return nil, err
	}
	r.NextRun, r.By = next.UnixMilli(), a.Caller.Name
	r.MAC, err = a.MAC(r.Rotation)
	return &r.Rotation, err
}

// checkActiveAttempt rejects changes to the target, the mode or the field names while a rotation
// attempt is in progress. With a different target, the attempt could finish without setting the new
// password on the server. With a different mode or field name, a rollback would restore the wrong
// password.
func checkActiveAttempt(a *gate.Attempt, next *fsm.Rotation) error {
	meaning := func(r *fsm.Rotation) [5]any {
		o := r.Options.Map()
		return [...]any{r.Target, o["mode"] == "alternating", o["field"], o["username_field"], o["password_field"]}
	}
	if have, ok := a.Store.Rotation(next.Vault, next.Path); !ok || meaning(&have) == meaning(next) {
		return nil
	}
	// Retry this call if the stored rotation changes before the commit. This dependency is added
	// only when the request changes these settings. A running rotation is updated at every step, so
	// the dependency would otherwise cause needless retries.
	a.DependOn(fsm.ObjRotation(next.Vault, next.Path))
	if have, _ := a.Store.Rotation(next.Vault, next.Path); have.Attempt.State != fsm.RotationIdle {
		return apierror.Invalid("options",
			"rotation %d is in progress, so the target, the mode and the fields can't change until it has finished: "+
				"see `hizo rotation status %s/%s`", have.Number, have.Vault, have.Path)
	}
	return nil
}

// parsedRotation is a validated rotation with its parsed schedule.
type parsedRotation struct {
	fsm.Rotation
	schedule *schedule.Schedule
}

// checkTotalSize rejects a rotation if adding or enlarging it would make the total size of all
// rotations exceed Limits.Rotations. Concurrent calls can together exceed the limit.
func (s *Service) checkTotalSize(store *fsm.Store, r *fsm.Rotation) error {
	size := r.Size()
	if old, ok := store.Rotation(r.Vault, r.Path); ok {
		if size -= old.Size(); size <= 0 {
			return nil
		}
	}
	for _, have := range store.Rotations() {
		size += have.Size()
	}
	if size > s.limits.Rotations {
		return apierror.Newf(hizov1.ReasonLimit,
			"all rotations together may have %d bytes: delete one that is not needed any more", s.limits.Rotations)
	}
	return nil
}

// parseRotation validates a request, and fills in the default options.
func (s *Service) parseRotation(ctx context.Context, req *hizov1.SetRotationRequest) (*parsedRotation, error) {
	if req.GetEverySeconds() < 0 || req.GetEverySeconds() > int64(schedule.MaxEvery/time.Second) {
		return nil, apierror.Invalid("every", "an interval is from %v to %v", schedule.MinEvery, schedule.MaxEvery)
	}
	grace, deadline := req.GetGraceSeconds(), req.GetDeadlineSeconds()
	switch most := int64(maxGrace / time.Second); {
	case grace < 0 || grace > most:
		return nil, apierror.Invalid("grace", "a grace period is from 0 to %v", maxGrace)
	case deadline < 0 || deadline > most:
		return nil, apierror.Invalid("deadline", "a deadline is at most %v", maxGrace)
	case deadline != 0 && !req.GetWaitForConsumers():
		return nil, apierror.Invalid("deadline",
			"a deadline needs --wait-for-consumers: without it, the old value is revoked after the grace period")
	}
	if req.GetWaitForConsumers() {
		deadline = max(cmp.Or(deadline, int64(defaultDeadline/time.Second)), grace)
	}
	plan, err := schedule.Parse(schedule.Spec{
		Every: time.Duration(req.GetEverySeconds()) * time.Second, Cron: req.GetCron(), Zone: req.GetZone(),
		Window: req.GetWindow(),
	})
	if err != nil {
		return nil, apierror.Invalid("schedule", "%v", err)
	}
	if len(req.GetOptions()) > fsm.MaxRotationOptions {
		return nil, apierror.Invalid("options", "at most %d options", fsm.MaxRotationOptions)
	}
	r := fsm.Rotation{
		Vault: req.GetVault(), Path: req.GetPath(), Target: req.GetTarget(), Every: req.GetEverySeconds() * 1000,
		Cron: req.GetCron(),
		Zone: req.GetZone(), Window: req.GetWindow(), Grace: grace * 1000, Wait: req.GetWaitForConsumers(),
		Deadline:     deadline * 1000,
		RevokeIssued: req.GetRevokeIssued(),
	}
	for _, option := range slices.Sorted(maps.Keys(req.GetOptions())) {
		value := req.GetOptions()[option]
		switch option {
		case "password", "secret", "token", "private_key":
			return nil, apierror.Invalid("options",
				"options are stored in the clear, so they must not contain secrets: put %s into a secret and give admin=VAULT/PATH", option)
		}
		if _, err := name.Field(option); err != nil || len(value) > fsm.MaxRotationOption {
			return nil, apierror.Invalid("options", "%q is not an option, or its value has more than %d bytes", option,
				fsm.MaxRotationOption)
		}
		r.Options = append(r.Options, fsm.TargetOption{Name: option, Value: value})
	}
	options, err := s.engine.Complete(ctx, s.node, r)
	if _, ok := errors.AsType[*rotation.Error](err); err != nil && !ok {
		return nil, err
	}
	if err == nil {
		err = s.engine.Check(req.GetTarget(), options)
	}
	if e, ok := errors.AsType[*rotation.Error](err); ok {
		return nil, apierror.Invalid("options", "%s: %s", e.Kind, e.Message)
	} else if err != nil {
		return nil, apierror.Invalid("options", "%s: %v", req.GetTarget(), err)
	}
	r.Options = fsm.NewTargetOptions(options)
	if r.OneValue = s.engine.HoldsOneValue(r); r.OneValue && !r.RevokeIssued {
		// The target holds only one value, so a grace period cannot keep the old value valid. It
		// would only block the next rotation and writes to the secret.
		r.Grace = 0
	}
	return &parsedRotation{r, plan}, nil
}

func errNoTargets() error {
	return apierror.Newf(hizov1.ReasonTarget, "this node rotates nothing, because it was started without targets")
}

// loadRotation returns the current state of a rotation.
func (s *Service) loadRotation(ctx context.Context, res *gate.Result, vault, path string) (*hizov1.Rotation, error) {
	r, ok := res.Store.Rotation(vault, path)
	if !ok {
		// the rotation never existed, or was deleted concurrently
		return nil, apierror.WithObject(apierror.New(hizov1.ReasonNotFound), "rotation of secret "+vault+"/"+path)
	}
	out := s.describe(res.Store, &r)
	if head, _ := res.Store.Secret(vault, path); r.Attempt.State == fsm.RotationIdle { // list the consumers that still use an older version
		s.addLagging(out, res.Store.Lagging(vault, path, head.Current))
	}
	addRecipients(out, res.Store, &r)
	noteOmitted(ctx, out)
	return out, nil
}

var stateText = map[fsm.RotationState]string{
	fsm.RotationIdle: "idle", fsm.RotationStaged: "staged", fsm.RotationApplied: "applied",
	fsm.RotationVerified: "verified",
	fsm.RotationPromoted: "promoted", fsm.RotationRetiring: "retiring", fsm.RotationAbandoning: "abandoning",
	fsm.RotationRetired: "finished", fsm.RotationAbandoned: "abandoned", fsm.RotationDropped: "dropped",
}

// noteOmitted sends the client a notice if the response omits some of the consumers that still use
// an old version.
func noteOmitted(ctx context.Context, shown ...*hizov1.Rotation) {
	var omitted uint32
	for _, r := range shown {
		omitted += r.GetLaggingOmitted()
	}
	if omitted > 0 {
		text := fmt.Sprintf("%d more consumers lag behind than are shown: `hizo secret consumers --old` lists all",
			omitted)
		// fails only if ctx does not belong to a gRPC call
		_ = grpc.SetHeader(ctx, metadata.Pairs(hizov1.MetaNotice, text))
	}
}

func (s *Service) describe(store *fsm.Store, r *fsm.Rotation) *hizov1.Rotation {
	a := &r.Attempt
	out := &hizov1.Rotation{
		Vault: r.Vault, Path: r.Path, Target: r.Target, Options: r.Options.Map(), EverySeconds: r.Every / 1000,
		Cron: r.Cron,
		Zone: r.Zone, Window: r.Window, GraceSeconds: r.Grace / 1000, WaitForConsumers: r.Wait,
		DeadlineSeconds: r.Deadline / 1000,
		RevokeIssued:    r.RevokeIssued, By: r.By, CreatedUnix: r.Created / 1000, Paused: r.Paused,
		NextRunUnix: r.NextRun / 1000,
		Revision:    r.Changed, Attempts: r.Number, Stage: stateText[a.State], Version: a.Version, OldVersion: a.Old,
		StartedUnix: a.Started / 1000, AppliedUnix: a.Applied / 1000, VerifiedUnix: a.Verified / 1000,
		PromotedUnix: a.Promoted / 1000, Failures: r.Tries, RetryUnix: r.RetryAt / 1000,
		Failure: r.Failure, FailedUnix: r.FailedAt / 1000, ServerMayHave: serverMayHave(store, r),
		OneValue: r.OneValue, DryRunFailure: r.DryRunFailure, Overdue: r.Overdue(store.Time()),
	}
	if a.State == fsm.RotationIdle {
		if r.Requested {
			out.Stage = "requested"
		}
		return out
	}
	out.RetiresUnix = grant.RetiresUnix(store, r)
	s.addLagging(out, store.Lagging(r.Vault, r.Path, a.Version))
	return out
}

func (s *Service) addLagging(out *hizov1.Rotation, lagging []fsm.Consumer) {
	named := min(len(lagging), s.limits.ListPage)
	out.LaggingOmitted = uint32(len(lagging) - named)
	for _, c := range lagging[:named] {
		out.Lagging = append(out.Lagging, &hizov1.LaggingConsumer{
			Principal: c.Principal, Id: c.ID, Version: c.Version, SeenUnix: c.Seen / 1000,
		})
	}
}

// serverMayHave returns the secret versions whose password the target server may currently accept.
// After a stuck or failed attempt, the cluster cannot tell which of them is active.
func serverMayHave(store *fsm.Store, r *fsm.Rotation) (versions []uint32) {
	switch {
	case r.Stuck():
		versions = []uint32{r.Attempt.Old, r.Attempt.Version}
	case r.Failure != "":
		for _, h := range slices.Backward(store.RotationHistory(r.Vault, r.Path)) {
			if h.State == fsm.RotationDropped {
				head, _ := store.Secret(r.Vault, r.Path)
				versions = []uint32{h.Old, h.Version, head.Current}
			}
			if h.Version != 0 { // stop at the newest attempt that may have changed the password
				break
			}
		}
	}
	slices.Sort(versions)
	return slices.DeleteFunc(slices.Compact(versions), func(v uint32) bool { return v == 0 })
}

// List lists the rotations of a vault, or of all vaults of the caller.
func (s *Service) List(ctx context.Context, req *hizov1.ListRotationsRequest) (*hizov1.ListRotationsResponse, error) {
	t, err := request.OnVaults(policy.RotationList, req.GetVault())
	if err != nil {
		return nil, err
	}
	call := &gate.Call{Subjects: []gate.Subject{t}}
	return gate.ReadPage(ctx, s.gate, call, req, func(res *gate.Result) (*hizov1.ListRotationsResponse, error) {
		vaults, err := res.Vaults(policy.RotationList, req.GetVault())
		if err != nil {
			return nil, err
		}
		items, next := request.FillPage(s.limits.NewPage(s.limits.ListPage),
			gate.InVaults(vaults, req.GetAfter(), res.Store.RotationsAfter),
			func(r fsm.Rotation) *hizov1.Rotation { return s.describe(res.Store, &r) })
		noteOmitted(ctx, items...)
		continuation, err := res.PageContinuation(req, next)
		return &hizov1.ListRotationsResponse{Rotations: items, Next: next, Continuation: continuation}, err
	})
}

// Get returns one rotation. If the request's `after` field holds a revision, Get first waits
// briefly for a newer revision.
func (s *Service) Get(ctx context.Context, req *hizov1.GetRotationRequest) (*hizov1.Rotation, error) {
	t, err := request.OnSecret(policy.RotationShow, req.GetVault(), req.GetPath())
	if err != nil {
		return nil, err
	}
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{t}},
		func(res *gate.Result) (*hizov1.Rotation, error) {
			s.awaitRotation(ctx, res.Store, req)
			return s.loadRotation(ctx, res, req.GetVault(), req.GetPath())
		})
}

// awaitRotation waits up to maxPollWait for the rotation to change from the revision that the
// client already has.
func (s *Service) awaitRotation(ctx context.Context, store *fsm.Store, req *hizov1.GetRotationRequest) {
	if req.GetAfter() == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, maxPollWait)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()
	store.WaitOutdated(ctx, fsm.Read{Object: fsm.ObjRotation(req.GetVault(), req.GetPath()), Index: req.GetAfter()})
}

// Run requests an immediate rotation attempt.
func (s *Service) Run(ctx context.Context, req *hizov1.RunRotationRequest) (*hizov1.RunRotationResponse, error) {
	return s.run(ctx, req, "", func(*gate.Attempt) (fsm.Body, error) {
		return &fsm.RotationRun{Vault: req.GetVault(), Path: req.GetPath(), Now: req.GetNow()}, nil
	})
}

// Reset requests a rotation attempt that does not verify the current password first. The attempt
// uses the admin credential to set a new password for the account named in the secret.
func (s *Service) Reset(ctx context.Context, req *hizov1.RunRotationRequest) (*hizov1.RunRotationResponse, error) {
	return s.run(ctx, req, "reset: without proof of the current value", func(a *gate.Attempt) (fsm.Body, error) {
		r, _ := a.Store.Rotation(req.GetVault(), req.GetPath())
		if admin := r.Options.Map()[rotation.OptionAdmin]; admin != "" {
			if err := grant.CheckAdminSecret(a, r.Target, admin); err != nil {
				return nil, err
			}
		}
		return &fsm.RotationReset{Vault: req.GetVault(), Path: req.GetPath(), Now: req.GetNow()}, nil
	})
}

func (s *Service) run(
	ctx context.Context, req *hizov1.RunRotationRequest, detail string, body func(*gate.Attempt) (fsm.Body, error),
) (*hizov1.RunRotationResponse, error) {
	t, err := request.OnSecret(policy.RotationRun, req.GetVault(), req.GetPath())
	if err != nil {
		return nil, err
	}
	t.Detail = detail
	subjects := []gate.Subject{t}
	if req.GetNow() { // skipping the configured grace period also needs the permission to configure it
		t.Detail = strings.TrimSuffix("now: without a grace period; "+detail, "; ")
		subjects = []gate.Subject{t, t}
		subjects[1].Action = policy.RotationSet
	}
	res, err := s.gate.Do(ctx, &gate.Call{Subjects: subjects, Mutation: req, Body: body})
	if err != nil {
		return nil, err
	}
	return &hizov1.RunRotationResponse{Attempt: res.Version}, nil
}

// Pause prevents new rotation attempts from starting.
func (s *Service) Pause(ctx context.Context, req *hizov1.RotationRequest) (*hizov1.Rotation, error) {
	return s.pause(ctx, req, true)
}

// Resume lets a paused rotation run on its schedule again.
func (s *Service) Resume(ctx context.Context, req *hizov1.RotationRequest) (*hizov1.Rotation, error) {
	return s.pause(ctx, req, false)
}

func (s *Service) pause(ctx context.Context, req *hizov1.RotationRequest, paused bool) (*hizov1.Rotation, error) {
	t, err := request.OnSecret(policy.RotationPause, req.GetVault(), req.GetPath())
	if err != nil {
		return nil, err
	}
	t.Detail = map[bool]string{true: "pause", false: "resume"}[paused]
	call := &gate.Call{
		Subjects: []gate.Subject{t}, Mutation: req,
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			body := &fsm.RotationPause{Vault: req.GetVault(), Path: req.GetPath(), Paused: paused}
			if r, ok := a.Store.Rotation(req.GetVault(), req.GetPath()); ok && !paused {
				plan, err := schedule.Parse(schedule.Spec{
					Every: time.Duration(r.Every) * time.Millisecond, Cron: r.Cron, Zone: r.Zone, Window: r.Window,
				})
				if err != nil {
					return nil, err
				}
				next, _ := plan.Next(time.UnixMilli(a.Now))
				body.NextRun = next.UnixMilli()
			}
			return body, nil
		},
	}
	call.Prepare = func(a *gate.Attempt) error {
		r, _ := a.Store.Rotation(req.GetVault(), req.GetPath())
		call.Removes, a.Rewrites = paused && !r.Paused, r.Size()
		return nil
	}
	res, err := s.gate.Do(ctx, call)
	if err != nil {
		return nil, err
	}
	return s.loadRotation(ctx, res, req.GetVault(), req.GetPath())
}

// History lists the finished attempts of a rotation.
func (s *Service) History(ctx context.Context, req *hizov1.RotationRequest) (*hizov1.RotationHistoryResponse, error) {
	t, err := request.OnSecret(policy.RotationShow, req.GetVault(), req.GetPath())
	if err != nil {
		return nil, err
	}
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{t}},
		func(res *gate.Result) (*hizov1.RotationHistoryResponse, error) {
			if _, ok := res.Store.Rotation(req.GetVault(), req.GetPath()); !ok {
				return nil, apierror.New(hizov1.ReasonNotFound)
			}
			return rotationHistory(res.Store, req), nil
		})
}

func rotationHistory(store *fsm.Store, req *hizov1.RotationRequest) *hizov1.RotationHistoryResponse {
	out := &hizov1.RotationHistoryResponse{}
	for _, h := range slices.Backward(store.RotationHistory(req.GetVault(), req.GetPath())) {
		out.Attempts = append(out.Attempts, &hizov1.Attempt{
			Number: h.Number, Version: h.Version, OldVersion: h.Old, StartedUnix: h.Started / 1000,
			AppliedUnix: h.Applied / 1000, VerifiedUnix: h.Verified / 1000, PromotedUnix: h.Promoted / 1000,
			EndedUnix: h.Ended / 1000, Outcome: stateText[h.State], Detail: h.Detail, Failures: h.Failures,
			Requested: h.Requested,
		})
	}
	return out
}

// Delete removes a rotation, but not its secret.
func (s *Service) Delete(
	ctx context.Context, req *hizov1.DeleteRotationRequest,
) (*hizov1.DeleteRotationResponse, error) {
	t, err := request.OnSecret(policy.RotationDelete, req.GetVault(), req.GetPath())
	if err != nil {
		return nil, err
	}
	if _, err := s.gate.Do(ctx, &gate.Call{
		Subjects: []gate.Subject{t}, Mutation: req,
		Body: func(*gate.Attempt) (fsm.Body, error) {
			return &fsm.RotationDelete{Vault: req.GetVault(), Path: req.GetPath(), Force: req.GetForce()}, nil
		},
	}); err != nil {
		return nil, err
	}
	return &hizov1.DeleteRotationResponse{}, nil
}
