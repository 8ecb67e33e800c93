// Package secret implements `hizo secret`, which stores, reveals, imports and watches secrets.
package secret

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Cmd is `hizo secret`.
type Cmd struct {
	Import    importCmd    `cmd:"" help:"Import a .env, JSON or YAML file or another tool's export, and add the values to a pipeline."`
	Export    exportCmd    `cmd:"" help:"Export secrets in plaintext, in a format that \"hizo secret import\" reads."`
	Put       putCmd       `cmd:"" help:"Store a new version of a secret, with all its fields."`
	Set       setCmd       `cmd:"" help:"Change or add fields. Other fields are kept."`
	Unset     unsetCmd     `cmd:"" help:"Remove fields. Other fields are kept."`
	Edit      editCmd      `cmd:"" help:"Change a secret in your editor. The file stays in memory."`
	Rollback  rollbackCmd  `cmd:"" help:"Restore an earlier version as the newest one."`
	Fields    fieldsCmd    `cmd:"" help:"List a secret's fields with their ages and expiry dates."`
	Annotate  annotateCmd  `cmd:"" help:"Set a secret's owner and description, or the expiry date of fields, without a new version."`
	Diff      diffCmd      `cmd:"" help:"Show which fields differ between versions or environments, without their values."`
	Get       getCmd       `cmd:"" help:"Reveal a secret. Requires the SecurityEngineer role."`
	List      listCmd      `cmd:"" help:"List the secret paths in a vault."`
	Versions  versionsCmd  `cmd:"" help:"List the versions of a secret."`
	Delete    deleteCmd    `cmd:"" help:"Delete versions. \"hizo secret undelete\" restores them."`
	Undelete  undeleteCmd  `cmd:"" help:"Restore deleted versions."`
	Destroy   destroyCmd   `cmd:"" help:"Destroy versions and their keys permanently."`
	Watch     watchCmd     `cmd:"" help:"Watch secrets for changes. Shows names and versions, never values."`
	Consumers consumersCmd `cmd:"" help:"List which processes use which version of a secret."`
}

type listCmd struct {
	Where cli.VaultPrefix `arg:"" optional:"" name:"vault[/prefix]" help:"The vault and an optional path prefix (default: all of your vaults)."`
	Limit int             `default:"0" help:"Maximum number of results; 0 shows all."`
}

// list appends the secrets of a vault to all, up to the limit. Without a vault argument, their paths
// start with the vault's name.
func (c *listCmd) list(s *cli.Session, cl *client.Client, vault string, all *hizov1.ListSecretsResponse) error {
	if c.Limit > 0 && len(all.Items) >= c.Limit {
		all.More = true
		return nil
	}
	for after := ""; ; {
		page, err := cl.Secrets().List(s.Ctx, &hizov1.ListSecretsRequest{
			Vault: vault, Prefix: c.Where.Prefix, After: after, Limit: cli.PageSize(c.Limit, len(all.Items)),
		})
		if err != nil {
			return err
		}
		for _, item := range page.GetItems() {
			if after = item.GetPath(); c.Where.Vault == "" {
				item.Path = vault + "/" + after
			}
			all.Items = append(all.Items, item)
		}
		all.More = page.GetMore()
		if !page.GetMore() || len(page.GetItems()) == 0 || c.Limit > 0 && len(all.Items) >= c.Limit {
			return nil
		}
	}
}

// eachVault calls `visit` for one vault, or for all of the caller's vaults if vault is empty. In that
// case it skips those that the caller cannot read, and fails if it has skipped them all.
func eachVault(s *cli.Session, cl *client.Client, vault string, visit func(vault string) error) error {
	if vault != "" {
		return visit(vault)
	}
	all, err := cl.Vaults().ListVaults(s.Ctx, &hizov1.ListVaultsRequest{})
	denied := 0
	for _, v := range all.GetVaults() {
		switch err := visit(v.GetName()); {
		case client.IsReason(err, hizov1.ReasonPermissionDenied):
			s.Note("warning: the vault %s is left out: %v", v.GetName(), err)
			if denied++; denied == len(all.GetVaults()) {
				return &cli.ExitError{Code: cli.ExitRejected}
			}
		case client.IsReason(err, hizov1.ReasonNotFound): // it has just been deleted, so it was empty
		case err != nil:
			return err
		}
	}
	return err
}

func (c *listCmd) Run(s *cli.Session, cl *client.Client) error {
	all := &hizov1.ListSecretsResponse{}
	if err := eachVault(s, cl, c.Where.Vault, func(vault string) error { return c.list(s, cl, vault, all) }); err != nil {
		return err
	}
	t := cli.Table{Head: []string{"PATH", "CURRENT", "UPDATED", "LAST USED", "OWNER", "STATE"}}
	for _, i := range all.GetItems() {
		lastUsed, _, _ := strings.Cut(cli.FormatTime(i.GetLastUsedUnix()), " ") // it is precise to a day
		state := i.GetDue()
		if i.GetUnused() {
			state = strings.TrimPrefix(state+", unused", ", ")
		}
		t.Add(i.GetPath(), fmt.Sprint(i.GetCurrent()), cli.FormatTime(i.GetUpdatedUnix()), lastUsed,
			cli.OrDash(i.GetOwner()), cli.OrDash(state))
	}
	if s.Flags.Format == "table" && all.GetMore() {
		s.Note("there are more: raise --limit")
	}
	return s.Show(all, t)
}

type versionsCmd struct {
	Secret cli.SecretName `arg:"" name:"vault/path" help:"Path of the secret."`
}

func (c *versionsCmd) Run(s *cli.Session, cl *client.Client) error {
	v, err := cl.Secrets().Versions(s.Ctx, &hizov1.VersionsRequest{Vault: c.Secret.Vault, Path: c.Secret.Path})
	return s.ShowResult(v, err, versionTable(v.GetItems()))
}

func versionTable(items []*hizov1.VersionsResponse_Item) cli.Table {
	t := cli.Table{Head: []string{"VERSION", "STAGE", "CREATED", "BY", "DELETED"}}
	for _, i := range items {
		t.Add(fmt.Sprint(i.GetVersion()), i.GetStage(), cli.FormatTime(i.GetCreatedUnix()), cli.OrDash(i.GetBy()),
			cli.FormatTime(i.GetDeletedUnix()))
	}
	return t
}

type deleteCmd struct {
	Secret  cli.SecretName `arg:"" name:"vault/path" help:"Path of the secret."`
	Version []uint32       `placeholder:"N" help:"Versions to delete (default: the current one)."`
}

func (c *deleteCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Secrets().Delete(s.Ctx, changeVersions(c.Secret, c.Version))
	return showVersions(s, "deleted", c.Secret, r, err)
}

type undeleteCmd struct {
	Secret  cli.SecretName `arg:"" name:"vault/path" help:"Path of the secret."`
	Version []uint32       `placeholder:"N" help:"Versions to restore (default: the current one)."`
}

func (c *undeleteCmd) Run(s *cli.Session, cl *client.Client) error {
	r, err := cl.Secrets().Undelete(s.Ctx, changeVersions(c.Secret, c.Version))
	return showVersions(s, "restored", c.Secret, r, err)
}

type destroyCmd struct {
	Secret  cli.SecretName `arg:"" name:"vault/path" help:"Path of the secret."`
	Version []uint32       `required:"" xor:"what" placeholder:"N" help:"Versions to destroy."`
	All     bool           `required:"" xor:"what" help:"Destroy all versions, and remove the secret itself."`
	DryRun  bool           `help:"Only show what would be destroyed."`
	Yes     bool           `help:"Skip the confirmation prompt."`
}

func (c *destroyCmd) Run(s *cli.Session, cl *client.Client) error {
	if c.DryRun {
		return c.dryRun(s, cl)
	}
	if c.All {
		return c.purge(s, cl)
	}
	if err := s.Confirm(fmt.Sprintf("Destroy %s of %s permanently?", versionList(c.Version), c.Secret),
		c.Yes); err != nil {
		return err
	}
	r, err := cl.Secrets().Destroy(s.Ctx, changeVersions(c.Secret, c.Version))
	return showVersions(s, "destroyed", c.Secret, r, err)
}

func (c *destroyCmd) purge(s *cli.Session, cl *client.Client) error {
	if err := s.Confirm(fmt.Sprintf("Destroy %s with all its versions permanently?", c.Secret), c.Yes); err != nil {
		return err
	}
	r, err := cl.Secrets().Purge(s.Ctx, &hizov1.PurgeRequest{Vault: c.Secret.Vault, Path: c.Secret.Path})
	return s.ShowResult(r, err, cli.Pair("destroyed", c.Secret.String()))
}

func (c *destroyCmd) dryRun(s *cli.Session, cl *client.Client) error {
	v, err := cl.Secrets().Versions(s.Ctx, &hizov1.VersionsRequest{Vault: c.Secret.Vault, Path: c.Secret.Path})
	if err != nil {
		return err
	}
	would := &hizov1.VersionsResponse{}
	for _, i := range v.GetItems() {
		if c.All || slices.Contains(c.Version, i.GetVersion()) {
			would.Items = append(would.Items, i)
		}
	}
	if len(would.GetItems()) == 0 {
		return fmt.Errorf("%s of secret %s not found: see `hizo secret versions %[2]s`", versionList(c.Version),
			c.Secret)
	}
	s.Note("would be destroyed; nothing was changed")
	return s.Show(would, versionTable(would.GetItems()))
}

func changeVersions(secret cli.SecretName, versions []uint32) *hizov1.ChangeVersionsRequest {
	return &hizov1.ChangeVersionsRequest{Vault: secret.Vault, Path: secret.Path, Versions: versions}
}

// showVersions prints the versions that an RPC changed, or returns err if the RPC failed.
func showVersions(
	s *cli.Session, done string, secret cli.SecretName, r *hizov1.ChangeVersionsResponse, err error,
) error {
	return s.ShowResult(r, err, cli.Pair(done, versionList(r.GetVersions())+" of "+secret.String()))
}

func versionList(versions []uint32) string {
	if len(versions) == 0 {
		return "the current version"
	}
	var words []string
	for _, v := range versions {
		words = append(words, strconv.FormatUint(uint64(v), 10))
	}
	if len(words) == 1 {
		return "version " + words[0]
	}
	return "versions " + strings.Join(words, ", ")
}

type unsetCmd struct {
	Secret cli.SecretName `arg:"" name:"vault/path" help:"Path of the secret."`
	Fields []string       `arg:"" name:"field" help:"Fields to remove. Earlier versions keep them."`
	Cas    *uint32        `placeholder:"N" help:"Store only if the current version is N."`
}

func (c *unsetCmd) Run(s *cli.Session, cl *client.Client) error {
	put, err := cl.Secrets().Update(s.Ctx, &hizov1.UpdateRequest{
		Vault: c.Secret.Vault, Path: c.Secret.Path, Unset: c.Fields, Cas: c.Cas,
	})
	return showStored(s, c.Secret, put, err)
}

type rollbackCmd struct {
	Secret  cli.SecretName `arg:"" name:"vault/path" help:"Path of the secret."`
	Version uint32         `placeholder:"N" help:"The version to restore (default: the previous one)."`
}

func (c *rollbackCmd) Run(s *cli.Session, cl *client.Client) error {
	req := &hizov1.UpdateRequest{Vault: c.Secret.Vault, Path: c.Secret.Path, FromVersion: c.Version}
	if c.Version == 0 {
		previous, current, err := lastVersions(s, cl, c.Secret)
		if err != nil {
			return err
		}
		req.FromVersion, req.Cas = previous, &current
	}
	put, err := cl.Secrets().Update(s.Ctx, req)
	if err == nil {
		s.Note("version %d has the fields and values of version %d", put.GetVersion(), req.GetFromVersion())
	}
	return showStored(s, c.Secret, put, err)
}

// lastVersions returns the numbers of the previous and the current version. It returns an error if
// either version is missing.
func lastVersions(s *cli.Session, cl *client.Client, secret cli.SecretName) (previous, current uint32, err error) {
	v, err := cl.Secrets().Versions(s.Ctx, &hizov1.VersionsRequest{Vault: secret.Vault, Path: secret.Path})
	for _, item := range v.GetItems() {
		switch item.GetStage() {
		case "previous":
			previous = item.GetVersion()
		case "current":
			current = item.GetVersion()
		}
	}
	if err == nil && (previous == 0 || current == 0) {
		err = fmt.Errorf("%s does not have both a current and a previous version: name one that `hizo secret versions %s` lists", secret, secret)
	}
	return previous, current, err
}

type fieldsCmd struct {
	Secret  cli.SecretName `arg:"" name:"vault/path" help:"Path of the secret."`
	Version uint32         `placeholder:"N" help:"List the fields of this version instead of the current one."`
}

func (c *fieldsCmd) Run(s *cli.Session, cl *client.Client) error {
	got, err := cl.Secrets().Fields(s.Ctx, &hizov1.FieldsRequest{
		Refs: []*hizov1.FieldsRequest_Ref{{Vault: c.Secret.Vault, Path: c.Secret.Path, Version: c.Version}},
	})
	t := cli.Table{Head: []string{"FIELD", "CHANGED", "EXPIRES", "STATE"}}
	for _, f := range got.GetFields() {
		t.Add(f.GetName(), cli.FormatTime(f.GetChangedUnix()), cli.FormatTime(f.GetExpiresUnix()),
			cli.OrDash(f.GetDue()))
	}
	return s.ShowResult(got, err, t)
}

// fieldNames returns the sorted field names of a secret's current version, and that version's number.
func fieldNames(s *cli.Session, cl *client.Client, secret cli.SecretName) (names []string, found uint32, err error) {
	got, err := cl.Secrets().Fields(s.Ctx, &hizov1.FieldsRequest{
		Refs: []*hizov1.FieldsRequest_Ref{{Vault: secret.Vault, Path: secret.Path}},
	})
	if err != nil {
		return nil, 0, err
	}
	for _, f := range got.GetFields() {
		names = append(names, f.GetName())
	}
	return names, got.GetVersions()[0], nil
}
