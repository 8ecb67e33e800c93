package web

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
)

func (h *handler) identityRoutes() {
	h.screen("/identity", screen{template: "identity", load: loadIdentity, live: true})
	h.action("/identity/stop", action{do: stopIdentity})
}

const (
	identityPeriod    = 30 * 24 * time.Hour // how far back the Identity screen looks by default
	identityLeases    = 100
	identityRotations = 20 // maximum number of rotations whose progress is shown; each needs one RPC
)

type identityView struct {
	*hizov1.GetIdentityResponse
	viewer
	Name    string
	Stops   bool // whether the user can stop the identity
	Self    bool
	AllTime bool

	Leases    *hizov1.ListLeasesResponse
	LeasesErr error

	Grants    *hizov1.ListGrantsResponse // loaded only for a disabled identity and a cluster-wide role
	GrantsErr error

	Given    []givenValue
	GivenErr error
	Partial  bool            // whether the list in the Given field may be incomplete
	Rotate   []exposedSecret // secrets that the identity received and that a rotation can still invalidate
	Replace  []string        // secrets that the identity received and that must be replaced manually
	// Rotated lists the secrets that were rotated after the identity received them. It excludes the
	// secrets in the Rotate field.
	Rotated []string
}

type givenValue struct {
	*hizov1.ReceivedValue
	Unix int64
}

type exposedSecret struct {
	Name     string
	Rotation *hizov1.Rotation // nil if the rotation was not loaded
}

// Begun reports whether the secret's rotation is in progress or has failed. For a disabled
// identity, the form preselects only the secrets for which Begun is true. Resubmitting the form
// then starts no unwanted rotations.
func (s exposedSecret) Begun() bool {
	return s.Rotation != nil && (s.Rotation.Stage != "idle" || s.Rotation.Failure != "")
}

func loadIdentity(r *request) (page, error) {
	shown, err := hizov1.NewIdentityServiceClient(r.conn).Get(r.ctx,
		&hizov1.GetIdentityRequest{Principal: r.get("name")})
	if err != nil {
		return page{}, err
	}
	who, err := name.ParsePrincipal(shown.GetIdentity().GetPrincipal())
	if err != nil {
		return page{}, err
	}
	v := &identityView{
		GetIdentityResponse: shown, viewer: r.viewer, Name: who.String(), AllTime: r.get("since") == "all",
		Stops: r.hasRoleIn(who.Vault(), "SecurityEngineer"), Self: who.String() == r.me.GetPrincipal(),
	}
	v.Leases, v.LeasesErr = hizov1.NewLeaseServiceClient(r.conn).List(r.ctx,
		&hizov1.ListLeasesRequest{Identity: v.Name, Limit: identityLeases})
	if shown.GetIdentity().GetDisabled() && r.Sees("") {
		v.Grants, v.GrantsErr = hizov1.NewIdentityServiceClient(r.conn).ListGrants(r.ctx,
			&hizov1.ListGrantsRequest{Principal: v.Name})
	}
	question, since := &hizov1.WhatRequest{Principal: v.Name}, ""
	if !v.AllTime {
		question.SinceUnixMs, since = time.Now().Add(-identityPeriod).UnixMilli(), " --since 30d"
	}
	v.loadReceivedValues(r, question)
	return page{
		Title: v.Name, Question: "What can it do, what does it hold, and how do I stop it?", Data: v,
		Commands: []string{
			identityCommand("show", v.Name), command("hizo lease list --identity", v.Name),
			command("hizo audit what", v.Name) + since, identityCommand("stop", v.Name) + since,
		},
	}, nil
}

func (v *identityView) loadReceivedValues(r *request, question *hizov1.WhatRequest) {
	what, err := hizov1.NewAuditServiceClient(r.conn).What(r.ctx, question)
	var rotate []string
	for _, value := range what.GetValues() {
		last := value.GetLast()
		v.Given = append(v.Given, givenValue{value, last.GetTimeUnixMs() / 1000})
		switch {
		case value.RevokedByRotation():
			rotate = append(rotate, last.GetResource())
		case value.State == "rotated":
			v.Rotated = append(v.Rotated, last.GetResource())
		case value.Remedy == "replace":
			v.Replace = append(v.Replace, last.GetResource()+" ("+cmp.Or(last.GetField(), "all fields")+")")
		}
	}
	slices.Sort(rotate)
	slices.Sort(v.Replace)
	rotate, v.Replace = slices.Compact(rotate), slices.Compact(v.Replace)
	slices.Sort(v.Rotated)
	v.Rotated = slices.DeleteFunc(slices.Compact(v.Rotated), func(name string) bool {
		return slices.Contains(rotate, name)
	})
	v.GivenErr = err
	v.Partial = err != nil || what.GetNextBefore() != 0 || what.GetGap() != nil || len(rotate) > hizov1.MaxStopRotations
	for i, name := range rotate[:min(len(rotate), hizov1.MaxStopRotations)] {
		s := exposedSecret{Name: name}
		if vault, path, _ := strings.Cut(name, "/"); v.Identity.GetDisabled() && i < identityRotations {
			// On an error, s.Rotation stays nil, and the screen shows the secret without its
			// rotation progress.
			s.Rotation, _ = hizov1.NewRotationServiceClient(r.conn).Get(r.ctx,
				&hizov1.GetRotationRequest{Vault: vault, Path: path})
		}
		v.Rotate = append(v.Rotate, s)
	}
}

// stopIdentity disables an identity and rotates the selected secrets. It uses a single RPC, so that
// the user signs with their passkey only once.
func stopIdentity(r *request) (outcome, error) {
	req := &hizov1.StopIdentityRequest{Principal: r.get("name"), Reason: r.get("reason")}
	req.Rotate = r.PostForm["rotate"]
	_, err := hizov1.NewIdentityServiceClient(r.conn).Stop(r.ctx, req)
	return outcome{
		Message: req.Principal +
			" is disabled. The steps show what has ended. If it got more values meanwhile, tick them and stop it again.",
	}, err
}

// identityCommand returns the CLI command "hizo user VERB NAME" or "hizo workload VERB NAME" for a
// principal.
func identityCommand(verb, principal string) string {
	if name, ok := strings.CutPrefix(principal, "user/"); ok {
		return command("hizo user "+verb, name)
	}
	return command("hizo workload "+verb, strings.TrimPrefix(principal, "workload/"))
}
