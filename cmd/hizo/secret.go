package main

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type secretCmd struct {
	Import   secretImportCmd   `cmd:"" help:"Store the values of a .env, JSON or YAML file or of another tool's export, and give them to a pipeline."`
	Export   secretExportCmd   `cmd:"" help:"Reveal a secret, a vault or everything, in a form that \"hizo secret import\" reads."`
	Put      secretPutCmd      `cmd:"" help:"Store a new version of a secret, with all its fields."`
	Set      secretSetCmd      `cmd:"" help:"Change or add fields. The other fields stay."`
	Unset    secretUnsetCmd    `cmd:"" help:"Remove fields. The other fields stay."`
	Edit     secretEditCmd     `cmd:"" help:"Change a secret in your editor. The file stays in memory."`
	Rollback secretRollbackCmd `cmd:"" help:"Store an earlier version again, as the newest one."`
	Fields   secretFieldsCmd   `cmd:"" help:"List the names of a secret's fields."`
	Diff     secretDiffCmd     `cmd:"" help:"Show which fields differ between versions or environments, without their values."`
	Get      secretGetCmd      `cmd:"" help:"Reveal a secret. Only SecurityEngineers may."`
	List     secretListCmd     `cmd:"" help:"List the paths of a vault."`
	Versions secretVersionsCmd `cmd:"" help:"List the versions of a secret."`
	Delete   secretDeleteCmd   `cmd:"" help:"Delete versions. \"hizo secret undelete\" brings them back."`
	Undelete secretUndeleteCmd `cmd:"" help:"Bring deleted versions back."`
	Destroy  secretDestroyCmd  `cmd:"" help:"Destroy versions and their keys for good."`
}

type secretListCmd struct {
	Where vaultPrefix `arg:"" name:"vault[/prefix]" help:"The vault, and optionally how the paths begin."`
	Limit int         `default:"0" help:"Show at most this many; 0: all."`
}

func (c *secretListCmd) Run(s *session, cl *client.Client) error {
	all := &hizov1.ListSecretsResponse{}
	after := ""
	for {
		page, err := cl.Secrets().List(s.ctx, &hizov1.ListSecretsRequest{Vault: c.Where.vault, Prefix: c.Where.prefix, After: after, Limit: pageSize(c.Limit, len(all.Items))})
		if err != nil {
			return err
		}
		all.Items = append(all.Items, page.GetItems()...)
		all.More = page.GetMore()
		if !page.GetMore() || len(page.GetItems()) == 0 || c.Limit > 0 && len(all.Items) >= c.Limit {
			break
		}
		after = page.GetItems()[len(page.GetItems())-1].GetPath()
	}
	t := table{head: []string{"PATH", "CURRENT", "UPDATED"}}
	for _, i := range all.GetItems() {
		t.add(i.GetPath(), fmt.Sprint(i.GetCurrent()), clock(i.GetUpdatedUnix()))
	}
	if s.g.Format == "table" && all.GetMore() {
		s.note("there are more: raise --limit")
	}
	return s.show(all, t)
}

// pageSize is how many items the next request asks for, given --limit and the number of items so far. 0 leaves it to
// the server.
func pageSize(limit, have int) uint32 {
	if limit <= 0 {
		return 0
	}
	return uint32(min(limit-have, 1000))
}

type secretVersionsCmd struct {
	Secret secretName `arg:"" name:"vault/path" help:"The secret."`
}

func (c *secretVersionsCmd) Run(s *session, cl *client.Client) error {
	v, err := cl.Secrets().Versions(s.ctx, &hizov1.VersionsRequest{Vault: c.Secret.Vault, Path: c.Secret.Path})
	return s.showResult(v, err, versionTable(v.GetItems()))
}

func versionTable(items []*hizov1.VersionsResponse_Item) table {
	t := table{head: []string{"VERSION", "STAGE", "CREATED", "BY", "DELETED"}}
	for _, i := range items {
		t.add(fmt.Sprint(i.GetVersion()), i.GetStage(), clock(i.GetCreatedUnix()), orDash(i.GetBy()), clock(i.GetDeletedUnix()))
	}
	return t
}

type secretDeleteCmd struct {
	Secret  secretName `arg:"" name:"vault/path" help:"The secret."`
	Version []uint32   `placeholder:"N" help:"Versions to delete (default: the current one)."`
}

func (c *secretDeleteCmd) Run(s *session, cl *client.Client) error {
	r, err := cl.Secrets().Delete(s.ctx, changeVersions(c.Secret, c.Version))
	return s.showVersions("deleted", c.Secret, r, err)
}

type secretUndeleteCmd struct {
	Secret  secretName `arg:"" name:"vault/path" help:"The secret."`
	Version []uint32   `placeholder:"N" help:"Versions to bring back (default: the current one)."`
}

func (c *secretUndeleteCmd) Run(s *session, cl *client.Client) error {
	r, err := cl.Secrets().Undelete(s.ctx, changeVersions(c.Secret, c.Version))
	return s.showVersions("brought back", c.Secret, r, err)
}

type secretDestroyCmd struct {
	Secret  secretName `arg:"" name:"vault/path" help:"The secret."`
	Version []uint32   `required:"" placeholder:"N" help:"Versions to destroy."`
	DryRun  bool       `help:"Only show what would be destroyed."`
	Yes     bool       `help:"Do not ask."`
}

func (c *secretDestroyCmd) Run(s *session, cl *client.Client) error {
	if c.DryRun {
		return c.dryRun(s, cl)
	}
	if err := s.confirm(fmt.Sprintf("Destroy %s of %s for good?", versionList(c.Version), c.Secret), c.Yes); err != nil {
		return err
	}
	r, err := cl.Secrets().Destroy(s.ctx, changeVersions(c.Secret, c.Version))
	return s.showVersions("destroyed", c.Secret, r, err)
}

func (c *secretDestroyCmd) dryRun(s *session, cl *client.Client) error {
	v, err := cl.Secrets().Versions(s.ctx, &hizov1.VersionsRequest{Vault: c.Secret.Vault, Path: c.Secret.Path})
	if err != nil {
		return err
	}
	would := &hizov1.VersionsResponse{}
	for _, i := range v.GetItems() {
		if slices.Contains(c.Version, i.GetVersion()) {
			would.Items = append(would.Items, i)
		}
	}
	if len(would.GetItems()) == 0 {
		return errors.New("there is no such version: `hizo secret versions` lists them")
	}
	s.note("would be destroyed; nothing was changed")
	return s.show(would, versionTable(would.GetItems()))
}

func changeVersions(secret secretName, versions []uint32) *hizov1.ChangeVersionsRequest {
	return &hizov1.ChangeVersionsRequest{Vault: secret.Vault, Path: secret.Path, Versions: versions}
}

// showVersions shows which versions a call has changed, or returns the call's error.
func (s *session) showVersions(done string, secret secretName, r *hizov1.ChangeVersionsResponse, err error) error {
	return s.showResult(r, err, pair(done, versionList(r.GetVersions())+" of "+secret.String()))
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

type secretUnsetCmd struct {
	Secret secretName `arg:"" name:"vault/path" help:"The secret."`
	Fields []string   `arg:"" name:"field" help:"Names of the fields. Earlier versions keep them."`
	Cas    *uint32    `placeholder:"N" help:"Store only if the current version is N."`
}

func (c *secretUnsetCmd) Run(s *session, cl *client.Client) error {
	put, err := cl.Secrets().Update(s.ctx, &hizov1.UpdateRequest{Vault: c.Secret.Vault, Path: c.Secret.Path, Unset: c.Fields, Cas: c.Cas})
	return s.showStored(c.Secret, put, err)
}

type secretRollbackCmd struct {
	Secret  secretName `arg:"" name:"vault/path" help:"The secret."`
	Version uint32     `placeholder:"N" help:"The version to go back to (default: the previous one)."`
}

func (c *secretRollbackCmd) Run(s *session, cl *client.Client) error {
	req := &hizov1.UpdateRequest{Vault: c.Secret.Vault, Path: c.Secret.Path, FromVersion: c.Version}
	if c.Version == 0 {
		previous, current, err := s.lastVersions(cl, c.Secret)
		if err != nil {
			return err
		}
		req.FromVersion, req.Cas = previous, &current
	}
	put, err := cl.Secrets().Update(s.ctx, req)
	if err == nil {
		s.note("version %d has the fields and values of version %d", put.GetVersion(), req.GetFromVersion())
	}
	return s.showStored(c.Secret, put, err)
}

// lastVersions returns the numbers of the previous and the current version. It is an error if one of them is missing.
func (s *session) lastVersions(cl *client.Client, secret secretName) (previous, current uint32, err error) {
	v, err := cl.Secrets().Versions(s.ctx, &hizov1.VersionsRequest{Vault: secret.Vault, Path: secret.Path})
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

type secretFieldsCmd struct {
	Secret  secretName `arg:"" name:"vault/path" help:"The secret."`
	Version uint32     `placeholder:"N" help:"List the fields of this version instead of the current one."`
}

func (c *secretFieldsCmd) Run(s *session, cl *client.Client) error {
	names, version, err := s.fieldNames(cl, c.Secret, c.Version)
	if err != nil {
		return err
	}
	t := table{head: []string{"FIELD"}}
	for _, field := range names {
		t.add(field)
	}
	return s.showValue(map[string]any{"version": version, "fields": names}, t)
}

// fieldNames returns the sorted names of a version's fields, and its number. Version 0 is the current one.
func (s *session) fieldNames(cl *client.Client, secret secretName, version uint32) (names []string, found uint32, err error) {
	got, err := cl.Secrets().Fields(s.ctx, &hizov1.FieldsRequest{Refs: []*hizov1.FieldsRequest_Ref{{Vault: secret.Vault, Path: secret.Path, Version: version}}})
	if err != nil {
		return nil, 0, err
	}
	for _, f := range got.GetFields() {
		names = append(names, f.GetName())
	}
	return names, got.GetVersions()[0], nil
}
