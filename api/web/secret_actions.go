package web

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
)

// secretVersion parses the form field "version". An empty field yields 0, which means the current
// version.
func secretVersion(r *request) (uint32, error) {
	n, err := strconv.ParseUint(cmp.Or(r.get("version"), "0"), 10, 32)
	if err != nil {
		return 0, invalid("Type the number of a version.")
	}
	return uint32(n), nil
}

// textArea returns the value of a textarea, with the browser's CR LF converted to LF.
func textArea(r *request, field string) string {
	return strings.ReplaceAll(r.PostFormValue(field), "\r\n", "\n")
}

func secretReveal(r *request, of name.Resource) (outcome, error) {
	version, err := secretVersion(r)
	if err != nil {
		return outcome{}, err
	}
	field := r.get("field")
	got, err := hizov1.NewSecretServiceClient(r.conn).Reveal(r.ctx, &hizov1.RevealRequest{
		Vault: of.Vault, Path: of.Path, Version: version, Field: field, Reason: r.get("reason"),
	})
	if err != nil {
		return outcome{}, err
	}
	value := got.Fields[field]
	defer clear(value)
	out := outcome{Message: fmt.Sprintf("The field %s of version %d. Audit record %d has your reason.", field,
		got.Version, got.AuditSequence)}
	switch {
	case len(value) == 0:
		out.Message += " The value is empty."
	case !utf8.Valid(value) || slices.Contains(value, 0):
		out.Message, out.Value = out.Message+" The value is not text, so this is its base64.",
			base64.StdEncoding.EncodeToString(value)
	default:
		out.Value = string(value)
	}
	return out, nil
}

func secretSet(r *request, of name.Resource) (outcome, error) {
	value := []byte(textArea(r, "value"))
	defer clear(value)
	if len(value) == 0 {
		return outcome{}, invalid("Type or paste the new value.")
	}
	put, err := hizov1.NewSecretServiceClient(r.conn).Update(r.ctx, &hizov1.UpdateRequest{
		Vault: of.Vault, Path: of.Path, Set: map[string][]byte{r.get("field"): value},
	})
	return outcomeOf(err, "Stored as version %d. The other fields are unchanged.", put.GetVersion())
}

// outcomeOf returns err if it is not nil, and otherwise an outcome with a formatted message.
func outcomeOf(err error, format string, args ...any) (outcome, error) {
	if err != nil {
		return outcome{}, err
	}
	return outcome{Message: fmt.Sprintf(format, args...)}, nil
}

func secretRotate(r *request, of name.Resource) (outcome, error) {
	run, err := hizov1.NewRotationServiceClient(r.conn).Run(r.ctx,
		&hizov1.RunRotationRequest{Vault: of.Vault, Path: of.Path})
	return outcomeOf(err, "This is rotation %d. No other begins until it ends.", run.GetAttempt())
}

func secretPause(r *request, of name.Resource) (outcome, error) {
	_, err := hizov1.NewRotationServiceClient(r.conn).Pause(r.ctx,
		&hizov1.RotationRequest{Vault: of.Vault, Path: of.Path})
	return outcomeOf(err, "Paused. A rotation that has begun goes on.")
}

func secretResume(r *request, of name.Resource) (outcome, error) {
	_, err := hizov1.NewRotationServiceClient(r.conn).Resume(r.ctx,
		&hizov1.RotationRequest{Vault: of.Vault, Path: of.Path})
	return outcomeOf(err, "The schedule runs again.")
}

func secretGrant(r *request, of name.Resource) (outcome, error) {
	p, err := name.ParsePipeline(r.get("pipeline"))
	if err != nil {
		return outcome{}, err
	}
	return pipelineSet(r, p, &hizov1.PipelineVariable{
		Name: r.get("variable"), Reference: name.Reference{Resource: of, Field: r.get("field")}.String(),
	})
}

// secretRevokeAccess revokes access to a secret by removing the role, policy, share or pipeline
// variables that grant it.
func secretRevokeAccess(r *request, _ name.Resource) (_ outcome, err error) {
	switch by := r.get("by"); r.get("kind") {
	case "role":
		_, err = hizov1.NewIdentityServiceClient(r.conn).RevokeRole(r.ctx,
			&hizov1.RoleRequest{Role: by, Name: r.get("principal"), Vault: r.get("vault"), Path: r.get("path")})
	case "share":
		_, err = hizov1.NewVaultServiceClient(r.conn).RemoveShare(r.ctx,
			&hizov1.ShareRequest{Resource: r.get("shared"), With: by})
	case "policy":
		_, err = hizov1.NewPolicyServiceClient(r.conn).DeletePolicy(r.ctx, &hizov1.DeletePolicyRequest{Name: by})
	case "pipeline":
		vault, pipeline, _ := strings.Cut(by, "/")
		_, err = hizov1.NewPipelineServiceClient(r.conn).SetVariables(r.ctx, &hizov1.SetVariablesRequest{
			Vault: vault, Name: pipeline, Unset: strings.Fields(r.get("variables")),
		})
	default:
		err = invalid("Choose a role, a policy, a share or a pipeline.")
	}
	return outcomeOf(err, "Taken away. Anyone who was given the value still knows it, until you rotate it.")
}

// secretDraft is the result of a dry run of a policy.
type secretDraft struct {
	Name, Policy, Text string
	Replaces           bool
	Changes            []accessRow
	More               bool
}

func secretDryRunPolicy(r *request, of name.Resource) (outcome, error) {
	d, policies := secretDraft{
		Name: of.String(), Policy: r.get("policy"), Text: textArea(r, "text"),
	}, hizov1.NewPolicyServiceClient(r.conn)
	who, err := policies.Who(r.ctx, &hizov1.WhoCanRequest{Resource: d.Name, DraftName: d.Policy, DraftText: d.Text})
	if err != nil {
		return outcome{}, err
	}
	_, err = policies.GetPolicy(r.ctx, &hizov1.GetPolicyRequest{Name: d.Policy})
	if d.Replaces = err == nil; err != nil && reasonOf(err) != hizov1.ReasonNotFound {
		return outcome{}, err
	}
	d.Changes = slices.DeleteFunc(r.accessRows(who.Paths, d.Name), func(p accessRow) bool { return p.Change == "" })
	d.More = who.Omitted > 0 && len(d.Changes) == len(who.Paths)
	return outcome{Block: "secret-draft", Data: d}, nil
}

func secretPutPolicy(r *request, _ name.Resource) (outcome, error) {
	p, err := hizov1.NewPolicyServiceClient(r.conn).PutPolicy(r.ctx, &hizov1.PutPolicyRequest{
		Name: r.get("policy"), Text: textArea(r, "text"),
	})
	return outcomeOf(err, "The policy %s is in force.", p.GetName())
}

// versionImpact lists who is affected if a version is deleted, restored or destroyed.
type versionImpact struct {
	Name, Change string
	Version      uint32
	Current      bool
	Paths        []*hizov1.AccessPath
	Consumers    []*hizov1.ListConsumersResponse_Consumer
	More         bool
}

func secretPreview(r *request, of name.Resource) (outcome, error) {
	version, err := secretVersion(r)
	if err != nil {
		return outcome{}, err
	}
	versions, err := hizov1.NewSecretServiceClient(r.conn).Versions(r.ctx,
		&hizov1.VersionsRequest{Vault: of.Vault, Path: of.Path})
	if err != nil {
		return outcome{}, err
	}
	if !slices.ContainsFunc(versions.Items, func(v *hizov1.VersionsResponse_Item) bool {
		return v.Version == version
	}) {
		return outcome{}, invalid("Version not found. Choose a number from the table.")
	}
	who, err := hizov1.NewPolicyServiceClient(r.conn).Who(r.ctx, &hizov1.WhoCanRequest{Resource: of.String()})
	if err != nil {
		return outcome{}, err
	}
	users, err := secretConsumers(r, of)
	if err != nil {
		return outcome{}, err
	}
	impact := versionImpact{
		Name: of.String(), Change: r.get("change"), Version: version, Current: version == versions.Current,
		More: who.Omitted > 0 || users.Next != "",
	}
	impact.Consumers = slices.DeleteFunc(users.Consumers, func(c *hizov1.ListConsumersResponse_Consumer) bool {
		return c.Version != version
	})
	impact.Paths = slices.DeleteFunc(who.Paths, func(p *hizov1.AccessPath) bool {
		if p.Kind == "role" || p.Kind == "share" {
			return p.Kind == "role"
		}
		return len(p.References) > 0 && !slices.ContainsFunc(p.References, func(text string) bool {
			ref, _ := name.ParseGrant(text)
			return cmp.Or(uint32(ref.Version), versions.Current) == version
		})
	})
	return outcome{Block: "secret-preview", Data: impact}, nil
}

func secretChangeVersion(r *request, of name.Resource) (outcome, error) {
	version, err := secretVersion(r)
	if err != nil {
		return outcome{}, err
	}
	secrets, req := hizov1.NewSecretServiceClient(r.conn), &hizov1.ChangeVersionsRequest{
		Vault: of.Vault, Path: of.Path, Versions: []uint32{version},
	}
	switch r.get("change") {
	case "Delete":
		_, err = secrets.Delete(r.ctx, req)
		return outcomeOf(err, "Version %d is deleted. You can restore it.", version)
	case "Restore":
		_, err = secrets.Undelete(r.ctx, req)
		return outcomeOf(err, "Version %d is restored.", version)
	case "Destroy":
		_, err = secrets.Destroy(r.ctx, req)
		return outcomeOf(err, "Version %d is destroyed.", version)
	}
	return outcome{}, invalid("Choose Delete, Restore or Destroy.")
}
