package policy

import (
	"errors"
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type whoCmd struct {
	Secret  string `arg:"" name:"vault/path" help:"Secret to check. Use VAULT/PATH#FIELD for a single field."`
	Action  string `placeholder:"ACTION" help:"Filter by action: reveal, inject, connect or put."`
	With    string `placeholder:"FILE" help:"Show who would gain or lose access under this draft policy, without storing it. Use - for standard input."`
	Without string `placeholder:"POLICY" help:"Ignore this stored policy during evaluation. Add --with to replace it with a draft."`
}

func (c *whoCmd) Run(s *cli.Session, cl *client.Client) error {
	if vault, path, ok := strings.Cut(c.Secret, "/"); ok && path == "" && vault != "" {
		return cli.UsageError(errors.New("name one secret: `hizo audit report VAULT` covers a whole vault"))
	}
	req := &hizov1.WhoCanRequest{Resource: c.Secret, Action: c.Action, DraftName: c.Without}
	if c.With != "" {
		var err error
		if req.DraftText, err = policyText(s, c.With); err != nil {
			return err
		}
		if req.DraftText == "" {
			return errors.New("the draft is empty: write a policy into it")
		}
	}
	who, err := cl.Policies().Who(s.Ctx, req)
	t := cli.Table{Head: []string{"PRINCIPAL", "ACTION", "BY", "GETS", "DEPENDS ON", "TO REVOKE"}}
	draft := c.With != "" || c.Without != ""
	if draft {
		t.Head[5] = "CHANGE"
	}
	for _, p := range who.GetPaths() {
		gets, last := "all fields", p.GetRevokeCommand()
		if len(p.GetReferences()) > 0 {
			gets = strings.Join(p.GetReferences(), ", ")
		}
		if p.GetAction() == "put" {
			gets = "nothing"
		}
		if draft {
			last = cli.OrDash(p.GetChange())
		} else if p.GetKind() == "policy" {
			last += "  # affects everyone that the policy applies to"
		}
		t.Add(p.GetPrincipal(), p.GetAction(), p.GetKind()+" "+p.GetName(), gets,
			cli.OrDash(strings.Join(p.GetDependsOn(), ", ")), last)
	}
	if n := who.GetOmitted(); n > 0 {
		t.Add(fmt.Sprintf("and %d more", n), "", "", "", "", "")
	}
	if err := s.ShowResult(who, err, t); err != nil {
		return err
	}
	noteIndirectAccess(s, who.GetPaths())
	return nil
}

// noteIndirectAccess prints notes about rows that imply more access than the table shows, such as a
// row for a group.
func noteIndirectAccess(s *cli.Session, paths []*hizov1.AccessPath) {
	var group, share, writer bool
	for _, p := range paths {
		group = group || strings.HasPrefix(p.GetPrincipal(), "group/")
		share = share || p.GetKind() == "share"
		writer = writer || p.GetKind() == "role" && p.GetName() == "Writer"
	}
	if group {
		s.Note("Hizo cannot know the members of a group: look them up at the single sign-on provider")
	}
	if share {
		s.Note("a share gives access to all SecurityEngineers of the other vault, and to the jobs that they choose")
	}
	if writer {
		s.Note("a Writer cannot reveal values, but can change an address to which a job sends its other values")
	}
}
