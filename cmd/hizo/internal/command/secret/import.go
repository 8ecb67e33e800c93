package secret

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/dotenv"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/importplan"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/secretfile"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// maxImport is the maximum size of an imported file, in bytes.
const maxImport = 64 << 20

var errSplitNeedsPipeline = errors.New(
	"--split-urls needs a pipeline that puts the URLs together again: as a SecurityEngineer, import a file with one secret, without --no-pipeline")

type importCmd struct {
	Where      string           `arg:"" optional:"" name:"vault[/path]" help:"Destination secret. For a file with several secrets, specify a vault or path. For an export of all vaults, specify /. The vault is created if it does not exist."`
	File       string           `arg:"" optional:"" help:"File to import, or - for standard input. Accepts .env, JSON and YAML files, Kubernetes Secrets, and exports from Hizo, Vault, Doppler, Infisical, AWS Secrets Manager, 1Password, Pulumi or Terraform. If --from is vault, specify the source as MOUNT[/PATH] (default: the destination's name). Omit both arguments to import everything from Vault."`
	From       string           `enum:"auto,env,json,yaml,vault" default:"auto" help:"Input format (default: detected). Use env, json or yaml for plain names and values. Use vault to read from the Vault or OpenBao server at VAULT_ADDR."`
	Pipeline   cli.PipelineName `xor:"pipeline" placeholder:"VAULT/NAME" help:"The pipeline that gets the fields as variables (default: the secret's name). It is created if necessary."`
	NoPipeline bool             `xor:"pipeline" help:"Store the values without adding them to a pipeline."`
	SplitURLs  bool             `name:"split-urls" help:"Store the user and password of each URL in a secret that can rotate. The pipeline gets the whole URL."`
	Replace    bool             `help:"Remove fields that are not in the file. An import from a Vault server also overwrites newer values."`
	Rewrite    bool             `help:"After storing the values, replace them in the .env file by references. Overwriting a different stored value needs --replace."`
	DryRun     bool             `help:"Only show what would happen."`
}

// importStep is one change that an import makes, with the table rows that describe the change.
type importStep struct {
	rows [][]string
	do   func() error
}

// importPlan collects all steps before any is applied, so that a dry run shows exactly what a real
// run does.
type importPlan struct {
	s      *cli.Session
	cl     *client.Client
	steps  []importStep
	vaults map[string]bool        // vaults that exist or will be created
	caller *hizov1.WhoAmIResponse // set by isEngineer
	urls   map[string]splitURL    // the split URLs, by field
	keep   bool                   // if true, no stored value may change
	inFile []string               // fields that the file has or refers to, but that are not stored again
	// reserved lists the variables of a rewritten file that `hizo run` sets only with --allow-reserved.
	reserved []string
}

// isEngineer reports whether the caller has the SecurityEngineer role in a vault. Other callers,
// such as Writers, can store values. But they cannot compare values with the stored ones, or grant
// them to a pipeline.
func (p *importPlan) isEngineer(vault string) (_ bool, err error) {
	const role = "SecurityEngineer"
	if p.caller == nil {
		p.caller, err = p.cl.Auth().WhoAmI(p.s.Ctx, &hizov1.WhoAmIRequest{})
	}
	return slices.Contains(p.caller.GetRoles(), role) || slices.ContainsFunc(p.caller.GetVaultRoles(),
		func(b *hizov1.RoleBinding) bool { return b.GetRole() == role && b.GetVault() == vault }), err
}

func (c *importCmd) Run(s *cli.Session, cl *client.Client) error {
	_, missing := os.Stat(c.File)
	switch {
	case c.SplitURLs && (c.From == "vault" || c.NoPipeline):
		return errSplitNeedsPipeline
	case c.From == "vault" && !c.Rewrite:
		return c.fromVault(s, cl)
	case c.From == "vault":
		return errRewriteNeedsDotenv
	case c.File == "":
		return errors.New("name a secret and a file, as in `hizo secret import ml/app .env`, or pass --from vault")
	case missing != nil && c.File != "-" && (isRegular(c.Where) || c.Where == "-"):
		return fmt.Errorf("the secret comes first: `hizo secret import %s %s`",
			name.ShellWord(c.File), name.ShellWord(c.Where))
	case c.Rewrite && !isRegular(c.File):
		return errRewriteNeedsDotenv
	}
	text, err := c.read(s)
	if err != nil {
		return err
	}
	defer clear(text)
	file, err := c.parse(s, text)
	if err != nil {
		return err
	}
	if c.Rewrite && file.Format != "env" {
		return errRewriteNeedsDotenv
	}
	traces := tracesOf(file, text)
	_, single := file.Secrets[""]
	if !single && c.Pipeline.Name != "" {
		return errors.New(
			"the file has several secrets: leave --pipeline out, and grant them with `hizo pipeline env set`")
	}
	plan := &importPlan{s: s, cl: cl, vaults: map[string]bool{}, urls: map[string]splitURL{}}
	plan.keep = c.Rewrite && !c.Replace
	for _, ref := range file.References {
		if ref.Resource.String() == c.destination() {
			plan.inFile = append(plan.inFile, ref.Field)
		}
	}
	for _, field := range file.Secrets[""].Names() {
		if c.Rewrite && name.ReservedVariable(strings.ToUpper(field)) { // no pipeline would get it
			s.Note("warning: %s keeps its value in the file, and is not stored, because it controls which code runs", field)
			plan.inFile = append(plan.inFile, field)
			delete(file.Secrets[""].Fields, field)
		}
	}
	defer func() {
		for _, u := range plan.urls {
			wipeFields(u.content.Fields)
		}
	}()
	planned := map[string]bool{}
	for _, path := range slices.Sorted(maps.Keys(file.Secrets)) {
		content := file.Secrets[path]
		defer wipeFields(content.Fields)
		var secret cli.SecretName
		if err := secret.UnmarshalText([]byte(strings.Trim(c.destination()+"/"+path, "/"))); err != nil {
			return err
		}
		if planned[secret.String()] {
			return fmt.Errorf("the file names %s twice: remove or rename one of them", secret)
		}
		planned[secret.String()] = true
		if err := c.planSecret(plan, secret, content, path == "" && !c.NoPipeline); err != nil {
			return err
		}
		if c.Rewrite { // a .env file is one secret
			if err := c.planRewrite(plan, secret, content, text); err != nil {
				return fmt.Errorf("%s can't be rewritten, and nothing was stored: %w", c.File, err)
			}
		}
	}
	if err := plan.run(c.DryRun); err != nil || c.DryRun || !isRegular(c.File) {
		return err
	}
	c.noteNextStep(plan, file.Format, single)
	c.noteHistory(s, traces)
	return nil
}

func (c *importCmd) destination() string { return strings.Trim(c.Where, "/") }

// planSecret adds the steps that store one secret and, if grant is true, add it to the pipeline.
func (c *importCmd) planSecret(plan *importPlan, secret cli.SecretName, content secretfile.Secret, grant bool) error {
	named := c.Pipeline.Name != ""
	if grant {
		engineer, err := plan.isEngineer(secret.Vault)
		if err != nil {
			return err
		}
		if grant = engineer || named; !grant {
			plan.s.Note("no pipeline is changed: a SecurityEngineer grants values with `hizo pipeline env set`")
		}
	}
	if !grant && c.SplitURLs {
		return errSplitNeedsPipeline
	} else if !grant {
		_, err := plan.planStore(secret, content, c.Replace)
		return err
	}
	if !named && c.Pipeline.UnmarshalText([]byte(secret.String())) != nil {
		return fmt.Errorf("a pipeline can't have the name %s: name one with --pipeline, or pass --no-pipeline", secret)
	}
	composed, err := c.planURLs(plan, secret, content)
	if err != nil {
		return err
	}
	steps := len(plan.steps)
	before, err := plan.planStore(secret, content, c.Replace)
	if err != nil {
		return err
	}
	if len(composed) > 0 && len(content.Fields) == 0 {
		plan.steps = plan.steps[:steps] // the file has only URLs, and a version needs at least one field
	}
	for _, field := range before {
		if composed[field] != "" && (!c.Replace || len(content.Fields) == 0) {
			plan.s.Note("warning: %s#%s keeps its old URL, which will not rotate: remove it when nothing else reads it",
				secret, field)
		}
	}
	if len(content.Fields)+len(composed) == 0 { // the file was imported before
		return nil
	}
	return plan.planVariables(c.Pipeline, named, secret, content, composed, before)
}

func (c *importCmd) read(s *cli.Session) ([]byte, error) {
	if c.File == "-" {
		return s.ReadStdin()
	}
	if isRegular(c.File) { // not the pipe of a process substitution
		if _, err := cli.ResolveLinks(c.File); err != nil {
			return nil, err
		}
	}
	return cli.ReadFile(c.File, maxImport)
}

// importEnv returns the environment that ${NAME} expands. It lacks Hizo's credentials. Otherwise an
// imported file could copy the user's credentials into a secret that others can read.
func importEnv() map[string]string {
	return dotenv.Environ(values.Expandable(os.Environ()))
}

func (c *importCmd) parse(s *cli.Session, text []byte) (*secretfile.File, error) {
	file, err := secretfile.Source{
		Format: c.From, Path: c.File, Destination: c.destination(), Env: importEnv(), SkipImported: true,
	}.Parse(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", c.File, err)
	}
	s.Note("format of the file: %s", file.Format)
	for _, note := range file.Notes {
		s.Note("warning: %s", note)
	}
	return file, nil
}

// run applies the steps, and prints those that were applied.
func (p *importPlan) run(dry bool) (err error) {
	t, list := cli.Table{Head: []string{"ACTION", "WHAT", "NOTE"}}, []map[string]string{}
	for _, step := range p.steps {
		if !dry {
			if err = step.do(); err != nil {
				p.s.Note("the import has stopped after the steps that are listed; it is safe to repeat it")
				break
			}
		}
		for _, row := range step.rows {
			t.Add(row...)
			list = append(list, map[string]string{"action": row[0], "what": row[1], "note": row[2]})
		}
	}
	if dry {
		p.s.Note("this would be done; nothing was changed")
	}
	return errors.Join(err, p.s.ShowValue(list, t))
}

// planVault adds a step that creates a vault, if it is missing.
func (p *importPlan) planVault(vault string) error {
	if p.vaults[vault] {
		return nil
	}
	p.vaults[vault] = true
	_, err := p.cl.Secrets().List(p.s.Ctx, &hizov1.ListSecretsRequest{Vault: vault, Limit: 1})
	if client.IsReason(err, hizov1.ReasonPermissionDenied) {
		return nil // a Writer who is limited to a path cannot list the whole vault
	}
	if !client.IsReason(err, hizov1.ReasonNotFound) {
		return err
	}
	p.steps = append(p.steps, importStep{[][]string{{"create", "vault " + vault, ""}}, func() error {
		_, err := p.cl.Vaults().CreateVault(p.s.Ctx, &hizov1.CreateVaultRequest{Name: vault})
		if client.IsReason(err, hizov1.ReasonExists) {
			return nil // a concurrent import created the vault first
		}
		return err
	}})
	return nil
}

// planStore adds a step that stores a new version of a secret, and returns the secret's current
// field names.
func (p *importPlan) planStore(secret cli.SecretName, content secretfile.Secret, replace bool) ([]string, error) {
	if err := p.planVault(secret.Vault); err != nil {
		return nil, err
	}
	have, version, err := fieldNames(p.s, p.cl, secret)
	if err != nil && status.Code(err) != codes.NotFound {
		return nil, err
	}
	if p.keep {
		if err := p.checkSameValues(secret, version, have, content); err != nil {
			return nil, err
		}
	}
	req := &hizov1.UpdateRequest{Vault: secret.Vault, Path: secret.Path, Set: content.Fields, JsonFields: content.JSON}
	if replace || p.keep {
		req.Cas = &version
	}
	var rows [][]string
	changes := false
	for _, field := range importplan.Fields(content.Names(), have, replace) {
		switch {
		case field.Action == importplan.Set && p.keep, field.Action == importplan.Drop && slices.Contains(p.inFile, field.Name):
			field.Action = importplan.Keep
		case field.Action == importplan.Drop:
			req.Unset = append(req.Unset, field.Name)
		}
		changes = changes || field.Action != importplan.Keep
		note := ""
		if value, given := content.Fields[field.Name]; given && len(value) == 0 {
			note = "empty"
		}
		rows = append(rows, []string{string(field.Action), secret.String() + "#" + field.Name, note})
	}
	if len(rows)-len(req.GetUnset()) > secretfile.MaxFields {
		return nil, fmt.Errorf("%s would have more than %d fields: import into another secret, or pass --replace",
			secret, secretfile.MaxFields)
	}
	p.steps = append(p.steps, importStep{rows, func() (err error) {
		if !changes {
			return nil
		}
		if version != 0 {
			_, err = p.cl.Secrets().Update(p.s.Ctx, req)
			return err
		}
		_, err = p.cl.Secrets().Put(p.s.Ctx, &hizov1.PutRequest{
			Vault: secret.Vault, Path: secret.Path, Fields: content.Fields, JsonFields: content.JSON,
			RejectDroppedFields: true,
		})
		return err
	}})
	return have, nil
}

// planVariables adds a step that grants the imported fields to the pipeline as variables. See
// importplan.Grant for the arguments.
func (p *importPlan) planVariables(
	pipeline cli.PipelineName, named bool, secret cli.SecretName, content secretfile.Secret,
	composed map[string]string, before []string,
) error {
	have, err := p.cl.Pipelines().GetPipeline(p.s.Ctx,
		&hizov1.GetPipelineRequest{Vault: pipeline.Vault, Name: pipeline.Name})
	if client.IsReason(err, hizov1.ReasonNotFound) {
		err = p.planVault(pipeline.Vault)
		p.steps = append(p.steps, importStep{[][]string{{"create", "pipeline " + pipeline.String(), ""}}, func() error {
			_, err := p.cl.Pipelines().CreatePipeline(p.s.Ctx,
				&hizov1.CreatePipelineRequest{Vault: pipeline.Vault, Name: pipeline.Name})
			return err
		}})
	}
	if client.IsReason(err, hizov1.ReasonPermissionDenied) {
		return fmt.Errorf("%w; pass --no-pipeline to store only the values", err)
	}
	if err != nil {
		return err
	}
	plan := importplan.Grant{
		Secret: secret.Resource, Fields: content.Names(), Before: before, Composed: composed,
		Pipeline: pipeline.PipelineName, Current: have, Named: named,
	}.Plan()
	for _, skipped := range plan.Skipped {
		p.s.Note("warning: %s", skipped.Warning)
	}
	for _, field := range plan.Withheld {
		p.s.Note("warning: %s still has no variable %s: pass --pipeline %[1]s to grant all names of the file",
			pipeline, field)
	}
	req := &hizov1.SetVariablesRequest{Vault: pipeline.Vault, Name: pipeline.Name, Set: plan.Set}
	var rows [][]string
	for _, v := range plan.Set {
		note := "to runs of " + pipeline.String()
		if v.GetName() == name.AllFields {
			note = "runs of " + pipeline.String() + " get all fields, also those added later"
		}
		rows = append(rows, []string{"grant", v.GetReference(), note})
	}
	if len(rows) > 0 {
		p.steps = append(p.steps, importStep{rows, func() error {
			_, err := p.cl.Pipelines().SetVariables(p.s.Ctx, req)
			return err
		}})
	}
	return nil
}
