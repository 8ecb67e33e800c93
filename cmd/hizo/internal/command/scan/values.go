package scan

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/cmd/hizo/internal/agent/sockapi"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/leaks"
	"github.com/hizo/hizo/cmd/hizo/internal/runsocket"
)

// purpose is the reason of reveals, and the name of injections, in the audit log.
const purpose = "scan"

// addPipeline adds the values of a pipeline with one injection. It creates no lease.
func (c *Cmd) addPipeline(s *cli.Session, known *leaks.Known) (err error) {
	if c.Pipeline != nil {
		s.Pipeline = c.Pipeline.String()
	} else if s.Pipeline, err = s.DefaultPipeline(false); err != nil {
		return err
	}
	if socket := runsocket.Enclosing(); socket != "" && s.Flags.TokenFile == "" {
		return addEnclosingRun(s, known, socket)
	}
	cl, err := s.Connect()
	if err != nil {
		return err
	}
	got, err := inject.Fetch(s.Ctx, cl.Secrets(), inject.Request{Execution: purpose, Pipeline: true, Scan: true})
	if _, rejected := errors.AsType[*client.Error](err); rejected && s.Pipeline == "" && !client.IsOutage(err) {
		s.Note("hizo: no pipeline is selected: pass --pipeline or --vault")
	}
	if err != nil {
		return err
	}
	defer got.Wipe()
	const noLease = "a lease exists only during a run: use `hizo run --scan`"
	for _, v := range got.Variables {
		switch {
		case v.Connect:
			known.Skip(leaks.Source{Variable: v.Name}, "jobs never get the credential of an upstream")
		case v.Lease:
			known.Skip(leaks.SourceOf(v.Name, v.Source, 0), noLease)
		case v.Composition != nil:
			parts := v.Parts
			for _, p := range v.Composition.Parts {
				if p.Ref == nil {
					known.Skip(leaks.SourceOf(v.Name, p.Lease.String(), 0), noLease)
					continue
				}
				known.Add(leaks.SourceOf(v.Name, p.Ref.String(), parts[0].Version), parts[0].Value.Reveal())
				parts = parts[1:]
			}
		default:
			known.Add(leaks.SourceOf(v.Name, v.Source, v.Version), v.Value.Reveal())
		}
	}
	for _, variable := range got.Missing {
		known.Skip(leaks.Source{Variable: variable}, "the job supplies this encrypted variable: use `hizo run --scan`")
	}
	return nil
}

// addEnclosingRun adds the values of the enclosing `hizo run`, including those in its files.
func addEnclosingRun(s *cli.Session, known *leaks.Known, socket string) error {
	if err := runsocket.CheckCluster(s, "pass --token-file"); err != nil {
		return err
	}
	req := sockapi.Request{Inherit: true, Files: true}
	if s.Pipeline != "" {
		req.Pipeline = &s.Pipeline
	}
	// Ask separately for the variables of nested runs, or they would replace those of the same name.
	requests := []sockapi.Request{req}
	var nested sockapi.Request
	for key, texts := range runsocket.Overrides() {
		if texts[0] != "" {
			nested.Variables = append(nested.Variables, sockapi.Variable{Name: key, Text: texts[0]})
		}
	}
	if len(nested.Variables) > 0 {
		requests = append(requests, nested)
	}
	for _, req := range requests {
		set, err := runsocket.Resolve(s.Ctx, socket, req)
		if err != nil {
			return err
		}
		known.AddVariables(leaks.Current, set.Values...)
		set.Wipe()
	}
	return nil
}

// addVault reveals and adds all versions of the secrets below a prefix.
func addVault(s *cli.Session, known *leaks.Known, where cli.VaultPrefix) error {
	cl, err := s.Connect()
	if err != nil {
		return err
	}
	s.Note("Revealing all versions in %s. The audit log records each reveal under your name, with the reason %q.",
		s.Elide(where.Text), purpose)
	var denial error
	for req := (&hizov1.ListSecretsRequest{Vault: where.Vault, Prefix: where.Prefix, Reason: purpose}); ; {
		page, err := cl.Secrets().List(s.Ctx, req)
		if err != nil {
			return err
		}
		for _, item := range page.GetItems() {
			req.After = item.GetPath()
			err := addVersions(s, cl, known, where.Vault, item.GetPath())
			if client.IsReason(err, hizov1.ReasonPermissionDenied) || client.IsReason(err, hizov1.ReasonNotFound) {
				known.Miss(leaks.Source{Secret: where.Vault + "/" + item.GetPath()}, err)
				denial = cmp.Or(denial, err)
			} else if err != nil {
				return err
			}
		}
		if !page.GetMore() {
			break
		}
	}
	if known.Empty() {
		return denial
	}
	return nil
}

func addVersions(s *cli.Session, cl *client.Client, known *leaks.Known, vault, path string) error {
	versions, err := cl.Secrets().Versions(s.Ctx, &hizov1.VersionsRequest{Vault: vault, Path: path})
	var newest, kept uint32
	for _, v := range versions.GetItems() {
		source := leaks.Source{Secret: vault + "/" + path, Version: v.GetVersion(), State: v.GetStage()}
		if newest = max(newest, v.GetVersion()); v.GetStage() == "destroyed" {
			continue
		}
		if kept++; v.GetDeletedUnix() != 0 {
			source.State = leaks.Deleted
		}
		got, err := cl.Secrets().Reveal(s.Ctx, &hizov1.RevealRequest{
			Vault: vault, Path: path, Version: v.GetVersion(), Reason: purpose, Scan: true,
		})
		if err != nil && v.GetStage() == "pending" && !client.IsOutage(err) {
			known.Skip(source, "its rotation has not finished")
			continue
		} else if client.IsReason(err, hizov1.ReasonDeleted) {
			known.Miss(source, errors.New("reading a deleted version needs the permission to undelete it"))
			continue
		} else if client.IsReason(err, hizov1.ReasonDestroyed) {
			kept--
			continue
		} else if err != nil {
			return err
		}
		for field, value := range got.GetFields() {
			source.Field = field
			known.Add(source, value)
			clear(value)
		}
	}
	if newest > kept {
		known.Skip(leaks.Source{Secret: vault + "/" + path}, fmt.Sprintf("versions that were destroyed or pruned (%d)", newest-kept))
	}
	return err
}

// rotationLookup returns a function that reports whether a rotation replaces a field. It stops asking
// after a failure, because most people who may run a pipeline may not see rotations.
func rotationLookup(s *cli.Session) func(leaks.Source) (yes, known bool) {
	rotations, failed := map[string]*hizov1.Rotation{}, false
	return func(source leaks.Source) (bool, bool) {
		r, known := rotations[source.Secret]
		if !known && !failed {
			vault, path, _ := strings.Cut(source.Secret, "/")
			got, err := s.Client.Rotations().Get(s.Ctx, &hizov1.GetRotationRequest{Vault: vault, Path: path})
			if r, known = got, err == nil || client.IsReason(err, hizov1.ReasonNotFound); known {
				rotations[source.Secret] = r
			}
			failed = !known
		}
		fields := hizov1.RotatedFields(r.GetTarget(), r.GetOptions())
		return r.GetTarget() != "" && slices.Contains(fields, source.Field), known
	}
}
