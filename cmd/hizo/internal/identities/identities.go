// Package identities implements the subcommands that `hizo user` and `hizo workload` share.
package identities

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Describe prints the roles, credentials and consumers of user/NAME or workload/VAULT/NAME.
func Describe(s *cli.Session, cl *client.Client, principal string) error {
	r, err := cl.Identities().Get(s.Ctx, &hizov1.GetIdentityRequest{Principal: principal})
	if err != nil {
		return err
	}
	t := cli.Table{Rows: [][]string{
		{"identity", r.GetIdentity().GetPrincipal()},
		{"disabled", cli.YesNo(r.GetIdentity().GetDisabled())},
		{"roles", FormatRoles(r.GetIdentity().GetRoles(), r.GetIdentity().GetVaultRoles())},
		{"pipelines", cli.OrDash(strings.Join(r.Pipelines, ", "))},
		{"named in policies", cli.OrDash(strings.Join(r.Policies, ", "))},
		{"last login", cli.FormatTime(r.LastLoginUnix)},
	}}
	for _, held := range r.Credentials {
		t.Add(held.Kind, "until "+cli.FormatTime(held.ExpiresUnix)+", "+held.Detail)
	}
	for _, use := range r.Consumers {
		t.Add("consumer", use.Id+" uses "+cli.WithVersion(use.Secret, use.Version))
	}
	if r.More {
		s.Note("warning: the list is truncated")
	}
	return s.Show(r, t)
}

// Scope returns where a role applies: VAULT, VAULT/PATH, or "" if the role is cluster-wide.
func Scope(b *hizov1.RoleBinding) string {
	return strings.TrimSuffix(b.GetVault()+"/"+b.GetPath(), "/")
}

// FormatRoles returns text such as "Auditor, Writer in ml/keys", or "-" if there are no roles.
func FormatRoles(clusterWide []string, inVaults []*hizov1.RoleBinding) string {
	roles := slices.Clone(clusterWide)
	for _, b := range inVaults {
		role := b.GetRole() + " in " + Scope(b)
		if strings.HasPrefix(b.GetPrincipal(), "group/") {
			role += " (" + b.GetPrincipal() + ")"
		}
		roles = append(roles, role)
	}
	return cli.OrDash(strings.Join(roles, ", "))
}

// StopFlags are the flags of `hizo user stop` and `hizo workload stop`.
type StopFlags struct {
	Reason string           `placeholder:"TEXT" help:"Reason to record in the audit log."`
	Since  cli.Time         `placeholder:"T" help:"Rotate only the values received since this time, such as 7d (default: all)."`
	Keep   []cli.SecretName `placeholder:"VAULT/PATH" help:"Do not rotate these secrets."`
}

// Stop disables the principal and rotates the secrets that it received. It disables the principal
// first, so that the list of received secrets is final.
func (c *StopFlags) Stop(s *cli.Session, cl *client.Client, principal string) error {
	stopped, err := cl.Identities().Stop(s.Ctx, &hizov1.StopIdentityRequest{Principal: principal, Reason: c.Reason})
	if err != nil {
		return err
	}
	principal = stopped.GetPrincipal()
	s.Note("%s is disabled, and its logins and leases are revoked", principal)
	rotate, left, err := c.values(s, cl, principal)
	if err != nil {
		return fmt.Errorf("%s is disabled, but its values are not rotated: run the command again: %w", principal, err)
	}
	for _, some := range batchByVault(rotate) {
		_, err := cl.Identities().Stop(s.Ctx, &hizov1.StopIdentityRequest{
			Principal: principal, Reason: c.Reason, Rotate: some,
		})
		switch list := strings.Join(some, ", "); {
		case err == nil:
			s.Note("rotating without a grace period: %s", list)
		case client.IsReason(err, hizov1.ReasonPermissionDenied): // another team has shared these secrets
			left = append(left, fmt.Sprintf("ask a SecurityEngineer of %s to rotate %s", name.VaultOf(some[0]), list))
		default:
			return fmt.Errorf("%s is disabled, but some rotations might not have started: run the command again: %w",
				principal, err)
		}
	}
	for _, line := range left {
		s.Note("left to do: %s", display.Printable(line))
	}
	revocable, err := ShowRemainingGrants(s, cl, principal)
	if err != nil {
		return err
	}
	s.Note("`hizo audit what %s --valid` shows what is still valid", principal)
	if err := Show(s, stopped, nil); err != nil || len(left) == 0 && !revocable {
		return err
	}
	return &cli.ExitError{Code: cli.ExitRejected}
}

// batchByVault splits sorted secret names into batches that each fit into one request and belong to
// one vault. A denial in one vault then does not prevent the rotations in another.
func batchByVault(secrets []string) (batches [][]string) {
	for i, secret := range secrets {
		if i == 0 || name.VaultOf(secret) != name.VaultOf(secrets[i-1]) ||
			len(batches[len(batches)-1]) == hizov1.MaxStopRotations {
			batches = append(batches, nil)
		}
		batches[len(batches)-1] = append(batches[len(batches)-1], secret)
	}
	return batches
}

// values looks up the secret values that the principal received. It returns the secrets to rotate
// and, in `left`, instructions for the values that must be invalidated by hand.
func (c *StopFlags) values(s *cli.Session, cl *client.Client, principal string) (rotate, left []string, err error) {
	// A mistyped name would not keep the secret that was meant, and a rotation cannot be undone.
	for _, keep := range c.Keep {
		_, err := cl.Secrets().Versions(s.Ctx, &hizov1.VersionsRequest{Vault: keep.Vault, Path: keep.Path})
		if client.IsReason(err, hizov1.ReasonNotFound) {
			return nil, nil, fmt.Errorf("--keep: %w", err)
		}
	}
	query := &hizov1.WhatRequest{Principal: principal, SinceUnixMs: int64(c.Since)}
	for {
		page, err := cl.Audit().What(s.Ctx, query)
		if err != nil {
			return nil, nil, err
		}
		for _, v := range page.Values {
			switch resource := v.GetLast().GetResource(); {
			case slices.ContainsFunc(c.Keep, func(keep cli.SecretName) bool { return keep.String() == resource }):
			case v.RevokedByRotation():
				rotate = append(rotate, resource)
			case v.Remedy == "replace":
				left = append(left, fmt.Sprintf("change %s on the server that accepts it (%s)", resource, v.Why))
			case v.IsIDToken() && v.Remedy == "wait":
				left = append(left, fmt.Sprintf("end the sessions of %s at the audience of %s, which cannot be revoked",
					resource, v.GetLast().GetField()))
			}
		}
		if query.Before, query.Continuation = page.NextBefore, page.Continuation; query.Before == 0 {
			if page.Gap != nil {
				left = append(left, cli.ArchiveAdvice(page.Gap))
			}
			slices.Sort(rotate)
			slices.Sort(left)
			return slices.Compact(rotate), slices.Compact(left), nil
		}
	}
}

// Show prints the user or workload that an RPC returned, or returns err if the RPC failed.
func Show(s *cli.Session, i *hizov1.Identity, err error) error {
	return s.ShowResult(i, err, Table(i))
}

// Table formats users or workloads with one row each.
func Table(all ...*hizov1.Identity) cli.Table {
	t := cli.Table{Head: []string{"PRINCIPAL", "ROLES", "DISABLED", "CREATED"}}
	for _, i := range all {
		t.Add(i.GetPrincipal(), FormatRoles(i.GetRoles(), i.GetVaultRoles()), cli.YesNo(i.GetDisabled()),
			cli.FormatTime(i.GetCreatedUnix()))
	}
	return t
}
