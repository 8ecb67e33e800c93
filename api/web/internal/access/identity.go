package access

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

const (
	valuesPeriod = 30 * 24 * time.Hour // how far back the list of received values goes by default
	maxLeases    = 100
	maxRotations = 20 // number of rotations whose progress is shown; each needs one RPC
)

// identity is a user or a workload, with what it holds and has received.
type identity struct {
	*hizov1.GetIdentityResponse
	frame.Viewer
	Principal   string
	Name, Vault string
	Disabled    bool
	Admin       bool // whether the viewer can stop the identity and change its roles
	Self        bool
	AllTime     bool // whether the received values are taken from the whole audit log

	Leases    *hizov1.ListLeasesResponse
	LeasesErr error

	Values    []receivedValue
	ValuesErr error
	Partial   bool            // whether Values or Rotate may be incomplete
	Rotate    []exposedSecret // secrets whose received values a rotation can still invalidate
	Replace   []string        // received values that must be replaced manually
	Rotated   []string        // secrets that were rotated since, except those in Rotate
}

type receivedValue struct {
	*hizov1.ReceivedValue
	Unix int64
}

type exposedSecret struct {
	Name     string
	Allowed  bool             // whether the viewer can rotate it; it may belong to another team
	Rotation *hizov1.Rotation // nil if it was not loaded
}

// Started reports whether the secret's rotation is in progress or has failed. For a disabled
// identity, the form preselects only these secrets, so that a second stop starts no unwanted
// rotation.
func (s exposedSecret) Started() bool {
	return s.Rotation != nil && (s.Rotation.Stage != "idle" || s.Rotation.Failure != "")
}

func loadIdentity(r *frame.Request, principal string) (*identity, error) {
	got, err := hizov1.NewIdentityServiceClient(r.Conn).Get(r.Ctx, &hizov1.GetIdentityRequest{Principal: principal})
	if err != nil {
		return nil, err
	}
	p, err := name.ParsePrincipal(got.GetIdentity().GetPrincipal())
	return &identity{
		GetIdentityResponse: got, Viewer: r.Viewer, Principal: p.String(), Name: p.Name, Vault: p.Vault(),
		Disabled: got.GetIdentity().GetDisabled(), Admin: r.HasRoleIn(p.Vault(), policy.SecurityEngineer),
		Self: p.String() == r.Me.GetPrincipal(), AllTime: r.Get("since") == "all",
	}, err
}

// sinceFlag returns the CLI's flag for the selected period.
func (v *identity) sinceFlag() string {
	if v.AllTime {
		return ""
	}
	return " --since 30d"
}

func (v *identity) loadLeases(r *frame.Request) {
	v.Leases, v.LeasesErr = hizov1.NewLeaseServiceClient(r.Conn).List(r.Ctx,
		&hizov1.ListLeasesRequest{Identity: v.Principal, Limit: maxLeases})
}

// loadValues loads the values that the identity has received, and sorts them by how to invalidate
// them.
func (v *identity) loadValues(r *frame.Request) {
	req := &hizov1.WhatRequest{Principal: v.Principal}
	if !v.AllTime {
		req.SinceUnixMs = time.Now().Add(-valuesPeriod).UnixMilli()
	}
	what, err := hizov1.NewAuditServiceClient(r.Conn).What(r.Ctx, req)
	var rotate []string
	for _, value := range what.GetValues() {
		last := value.GetLast()
		v.Values = append(v.Values, receivedValue{value, last.GetTimeUnixMs() / 1000})
		switch {
		case value.RevokedByRotation():
			rotate = append(rotate, last.GetResource())
		case value.State == "rotated":
			v.Rotated = append(v.Rotated, last.GetResource())
		case value.Remedy == "replace":
			v.Replace = append(v.Replace, last.GetResource()+" ("+cmp.Or(last.GetField(), "all fields")+")")
		}
	}
	rotate, v.Replace = sortedSet(rotate), sortedSet(v.Replace)
	v.Rotated = slices.DeleteFunc(sortedSet(v.Rotated), func(secret string) bool {
		return slices.Contains(rotate, secret)
	})
	v.ValuesErr = err
	v.Partial = err != nil || what.GetNextBefore() != 0 || what.GetGap() != nil || len(rotate) > hizov1.MaxStopRotations
	for _, secret := range rotate[:min(len(rotate), hizov1.MaxStopRotations)] {
		v.Rotate = append(v.Rotate, exposedSecret{
			Name: secret, Allowed: r.HasRoleIn(name.VaultOf(secret), policy.SecurityEngineer),
		})
	}
}

// loadRotations loads the progress of the first rotations. It must follow loadValues.
func (v *identity) loadRotations(r *frame.Request) {
	for i, s := range v.Rotate[:min(len(v.Rotate), maxRotations)] {
		if vault, path, _ := strings.Cut(s.Name, "/"); r.Sees(s.Name) {
			// After an error, the secret is shown without its progress.
			v.Rotate[i].Rotation, _ = hizov1.NewRotationServiceClient(r.Conn).Get(r.Ctx,
				&hizov1.GetRotationRequest{Vault: vault, Path: path})
		}
	}
}

func sortedSet(list []string) []string { return slices.Compact(slices.Sorted(slices.Values(list))) }
