package secret

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/secretfile"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/vaultsource"
)

// fromVault copies secrets from a running HashiCorp Vault server. It does not grant any pipeline
// access to the copies.
func (c *importCmd) fromVault(s *cli.Session, cl *client.Client) error {
	if c.Pipeline.Name != "" {
		return errors.New("an import from Vault grants nothing: leave --pipeline out, and use `hizo pipeline env set`")
	}
	source, err := vaultsource.FromEnvironment()
	if err != nil {
		return err
	}
	from := strings.Trim(cmp.Or(c.File, c.Where), "/")
	content, err := source.Read(s.Ctx, from)
	if err != nil {
		return err
	}
	plan := &importPlan{s: s, cl: cl, vaults: map[string]bool{}}
	to := strings.Trim(c.Where, "/")
	var changes vaultsource.Changes
	if content.Namespace != "" {
		changes.Add("namespace "+content.Namespace, "Hizo has no namespaces: unset VAULT_NAMESPACE")
	}
	for _, theirs := range content.Secrets {
		defer wipeFields(theirs.Fields)
		var secret cli.SecretName
		rest := strings.TrimPrefix(strings.TrimPrefix(theirs.Path, from), "/")
		path := strings.Trim(to+"/"+rest, "/")
		if err := secret.UnmarshalText([]byte(path)); err != nil {
			plan.addNote("skip", theirs.Path, err.Error()+": "+renameHint(theirs, path))
			continue
		}
		other, err := content.Collision(s.Ctx, secret.Resource)
		if err != nil {
			return err
		}
		if other != "" {
			plan.addNote("skip", path, "clients that read "+other+" would get it instead: "+renameHint(theirs, path))
			continue
		}
		version, err := plan.planCopy(secret, theirs, c.Replace)
		if err != nil {
			return err
		}
		if path != theirs.Path {
			changes.Add(from+"/", fmt.Sprintf("replace this prefix with %s/, and use the mount %s", to, secret.Vault))
		}
		changes.AddSecret(theirs, secret.Resource, version)
	}
	for _, change := range changes.List {
		plan.addNote("change", "clients of "+change.What, change.How)
	}
	for _, o := range content.Omitted {
		plan.addNote("skip", o.What, o.Why)
	}
	s.Note("only current versions are copied, and Hizo gives them numbers of its own")
	return plan.run(c.DryRun)
}

// renameHint suggests a command that imports a secret under a different name, because the name
// `rejected` is invalid. If the vault part of the name is invalid, the suggested command imports
// the whole HashiCorp Vault mount.
func renameHint(theirs vaultsource.Secret, rejected string) string {
	vault, _, _ := strings.Cut(rejected, "/")
	if _, err := name.Vault(vault); err != nil {
		return fmt.Sprintf("run `hizo secret import VAULT %q --from vault`", theirs.Mount)
	}
	return fmt.Sprintf("run `hizo secret import %s/PATH %q --from vault`", vault, theirs.Path)
}

// addNote adds an informational row that has no change to apply.
func (p *importPlan) addNote(action, what, note string) {
	p.steps = append(p.steps, importStep{[][]string{{action, what, note}}, func() error { return nil }})
}

// planCopy adds a step that copies a secret from HashiCorp Vault. Imports are safe to repeat:
// unchanged values are skipped, and a newer value in Hizo is overwritten only with --replace.
// It returns the number of the version that will be current after the import.
func (p *importPlan) planCopy(secret cli.SecretName, theirs vaultsource.Secret, replace bool) (uint32, error) {
	if err := p.planVault(secret.Vault); err != nil {
		return 0, err
	}
	req := &hizov1.PutRequest{
		Vault: secret.Vault, Path: secret.Path, Fields: theirs.Fields, JsonFields: theirs.JSON, Cas: new(uint32),
		AllowEmpty: true,
	}
	versions, err := p.cl.Secrets().Versions(p.s.Ctx, &hizov1.VersionsRequest{Vault: secret.Vault, Path: secret.Path})
	if err != nil && status.Code(err) != codes.NotFound {
		return 0, err
	}
	next := uint32(1)
	if items := versions.GetItems(); len(items) > 0 {
		var ours *hizov1.RevealResponse
		engineer, err := p.isEngineer(secret.Vault)
		if engineer {
			ours, err = p.cl.Secrets().Reveal(p.s.Ctx, &hizov1.RevealRequest{
				Vault: secret.Vault, Path: secret.Path, Reason: "compare with Vault for an import",
			})
		}
		if !slices.Contains([]codes.Code{codes.OK, codes.NotFound, codes.PermissionDenied}, status.Code(err)) {
			return 0, err
		}
		defer wipeFields(ours.GetFields())
		last := items[len(items)-1]
		next = last.GetVersion() + 1
		switch {
		case ours != nil && theirs.Equal(secretfile.Secret{Fields: ours.GetFields(), JSON: ours.GetJsonFields()}):
			p.addNote("same", secret.String(), "")
			return versions.GetCurrent(), nil
		case replace:
			req.Cas = nil
		case max(last.GetCreatedUnix(), last.GetDeletedUnix()) >= theirs.Created.Unix():
			p.addNote("skip", secret.String(), "Hizo's version may be newer: --replace overwrites it")
			return versions.GetCurrent(), nil
		default:
			*req.Cas = versions.GetCurrent()
		}
	}
	row := []string{"copy", secret.String(), strings.Join(theirs.Names(), ", ")}
	p.steps = append(p.steps, importStep{[][]string{row}, func() error {
		_, err := p.cl.Secrets().Put(p.s.Ctx, req)
		if client.IsReason(err, hizov1.ReasonTooLarge) || status.Code(err) == codes.InvalidArgument {
			row[0], row[2] = "skip", err.Error()
		} else if err != nil {
			return fmt.Errorf("%s: %w", secret, err)
		}
		return nil
	}})
	return next, nil
}
