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

type diffCmd struct {
	Secrets []string `arg:"" sep:"none" name:"vault/path" help:"Up to 8 secrets to compare, each with an optional @VERSION. For a single secret, the current version is compared with the previous or specified version."`
	Check   bool     `help:"Exit with code 1 if any compared secret lacks a field that another has."`
}

func (c *diffCmd) Run(s *cli.Session, cl *client.Client) error {
	refs, err := c.refs(s, cl)
	if err != nil {
		return err
	}
	req := &hizov1.FieldsRequest{Refs: refs, Compare: true}
	got, err := cl.Secrets().Fields(s.Ctx, req)
	if req.GetCompare() && client.IsReason(err, hizov1.ReasonPermissionDenied) {
		s.Note("comparing values requires the reveal permission, so only names are compared")
		req.Compare = false
		got, err = cl.Secrets().Fields(s.Ctx, req)
	}
	if err != nil {
		return err
	}
	type row struct {
		Name   string   `json:"name"`
		Result string   `json:"result"`
		Groups []uint32 `json:"groups"`
	}
	var rows []row
	var secrets []string
	for i, version := range got.GetVersions() {
		secrets = append(secrets, fmt.Sprintf("%s/%s@%d", refs[i].GetVault(), refs[i].GetPath(), version))
	}
	t := cli.Table{Head: append([]string{"FIELD", "RESULT"}, secrets...)}
	history := len(refs) == 2 && refs[0].GetVault() == refs[1].GetVault() && refs[0].GetPath() == refs[1].GetPath()
	missing := false
	for _, f := range got.GetFields() {
		r := row{f.GetName(), describeDifference(f.GetGroups(), req.GetCompare(), history), f.GetGroups()}
		cells := []string{r.Name, r.Result}
		for _, group := range r.Groups {
			switch {
			case group == 0:
				cells, missing = append(cells, "-"), true
			case req.GetCompare():
				cells = append(cells, fmt.Sprintf("value %c", 'A'+group-1))
			default:
				cells = append(cells, "set")
			}
		}
		rows = append(rows, r)
		t.Add(cells...)
	}
	if err := s.ShowValue(map[string]any{"secrets": secrets, "compared": req.GetCompare(), "fields": rows},
		t); err != nil {
		return err
	}
	if c.Check && missing {
		return &cli.ExitError{Code: cli.ExitLocalError}
	}
	return nil
}

// refs returns the two or more versions to compare.
func (c *diffCmd) refs(s *cli.Session, cl *client.Client) (refs []*hizov1.FieldsRequest_Ref, err error) {
	var secret cli.SecretName
	for _, arg := range c.Secrets {
		where, digits, pinned := strings.Cut(arg, "@")
		version, err := strconv.ParseUint(digits, 10, 32)
		if pinned && (err != nil || version == 0) {
			return nil, fmt.Errorf("%s: write the number of a version after the @", arg)
		}
		if err := secret.UnmarshalText([]byte(where)); err != nil {
			return nil, err
		}
		refs = append(refs, &hizov1.FieldsRequest_Ref{Vault: secret.Vault, Path: secret.Path, Version: uint32(version)})
	}
	if len(refs) == 1 {
		refs = append(refs, &hizov1.FieldsRequest_Ref{Vault: secret.Vault, Path: secret.Path})
		if refs[0].GetVersion() == 0 {
			refs[0].Version, refs[1].Version, err = lastVersions(s, cl, secret)
		}
	}
	return refs, err
}

// describeDifference describes in one word how a field differs between the compared versions. The
// `history` argument is true when two versions of the same secret are compared.
func describeDifference(groups []uint32, compared, history bool) string {
	switch {
	case history && groups[0] == 0:
		return "added"
	case history && groups[1] == 0:
		return "removed"
	case slices.Contains(groups, 0):
		return "missing"
	case !compared:
		return "present"
	case slices.Max(groups) == 1:
		return "same"
	case history:
		return "changed"
	}
	return "differs"
}
