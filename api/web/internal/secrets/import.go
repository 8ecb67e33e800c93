package secrets

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/dotenv"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/importplan"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/secretfile"
	"github.com/hizo/hizo/api/web/internal/frame"
)

const (
	maxImports = 2 // files that a node parses at the same time; each can expand to several MiB
	// maxSpellingPairs is the number of pairs of a new and a stored name above which the preview does not
	// compare their spelling.
	maxSpellingPairs = 10_000
)

// importer handles the forms that import a file.
type importer struct{ slots *frame.Slots }

func loadImport(r *frame.Request) (frame.Page, error) {
	view, err := loadDestination(r)
	return frame.Page{Title: "Import a .env file", Data: view, Commands: []string{
		frame.Command("hizo secret import", view.example(), ".env", "--dry-run"),
		frame.Command("hizo secret import", view.example(), ".env"),
	}}, err
}

// importPlan is what an import changes. It is the data of the preview and of the result, so its
// exported fields must hold no values.
type importPlan struct {
	Secret   name.Resource
	Version  uint32 // the version that the import changes; 0 for a new secret
	Fields   []importField
	Warnings []string

	Pipeline    name.PipelineName // zero if no pipeline gets the fields
	NewPipeline bool
	Runners     []string // workloads and users that run the pipeline
	Variables   importplan.Variables

	content secretfile.Secret
	stored  []string // the fields of Version
}

type importField struct {
	importplan.Field
	Line     int // 0 if the file lacks the field
	Warnings []string
}

// GrantsAll reports whether the pipeline gets a wildcard reference to the secret.
func (p *importPlan) GrantsAll() bool {
	return len(p.Variables.Set) > 0 && p.Variables.Set[0].GetName() == name.AllFields
}

// endOfBase64 matches the last line of a wrapped base64 value, which parses as an assignment.
var endOfBase64 = regexp.MustCompile(`^[A-Za-z0-9_-]+==$|^[A-Za-z0-9]*([a-z][A-Z]|[A-Z][a-z][0-9])[A-Za-z0-9]{6,}=$`)

// parseFile parses the pasted file, and returns the line of each field. The file cannot read the
// server's environment.
func (p *importPlan) parseFile(text string) (lines map[string]int, _ error) {
	invalid := func(err error) error { return frame.InvalidField("file", frame.Capitalize(err.Error())+".") }
	source := secretfile.Source{Format: "env", Destination: p.Secret.String()}
	if err := source.CheckFile([]byte(text)); err != nil {
		return nil, invalid(err)
	}
	parsed, err := dotenv.Parse(text, nil, nil)
	if err != nil {
		return nil, invalid(err)
	}
	lines = map[string]int{}
	for _, v := range parsed.Variables {
		// The preview would show a part of a value as a name.
		if line := v.Name + "=" + v.Value; v.End-v.Start == len(v.Value) && endOfBase64.MatchString(line) {
			return nil, invalid(&dotenv.Error{
				Line:   v.Line,
				Reason: "this looks like the end of a value with several lines: put the whole value in quotes",
			})
		}
		lines[v.Name] = v.Line
	}
	file, err := source.Parse([]byte(text))
	if err != nil {
		return nil, invalid(err)
	}
	p.content, p.Warnings = file.Secrets[""], file.Notes
	return lines, nil
}

// openDestination returns the secret that the form names, and its current version, or 0. Its RPC
// authorizes the user, so it must precede any work on the file.
func openDestination(r *frame.Request) (secret name.Resource, current uint32, err error) {
	if secret, err = readDestination(r); err != nil {
		return secret, 0, err
	}
	versions, err := hizov1.NewSecretServiceClient(r.Conn).Versions(r.Ctx,
		&hizov1.VersionsRequest{Vault: secret.Vault, Path: secret.Path})
	if status.Code(err) == codes.NotFound {
		err = nil
	}
	return secret, versions.GetCurrent(), err
}

// plan plans the import of the form's file into a version of a secret.
func (im importer) plan(r *frame.Request, secret name.Resource, version uint32) (*importPlan, error) {
	release, err := im.slots.Acquire(r.Ctx, r.Me.GetPrincipal())
	if err != nil {
		return nil, err
	}
	defer release()
	p := &importPlan{Secret: secret, Version: version}
	lines, err := p.parseFile(r.PostForm.Get("file"))
	if err != nil {
		return nil, err
	}
	if version != 0 {
		got, err := hizov1.NewSecretServiceClient(r.Conn).Fields(r.Ctx, &hizov1.FieldsRequest{
			Refs: []*hizov1.FieldsRequest_Ref{{Vault: secret.Vault, Path: secret.Path, Version: version}},
		})
		if err != nil && status.Code(err) != codes.NotFound { // a deleted version has no fields
			return nil, err
		}
		for _, f := range got.GetFields() {
			p.stored = append(p.stored, f.GetName())
		}
	}
	if r.Get("grant") != "" {
		if err := p.planPipeline(r); err != nil {
			return nil, err
		}
	}
	for _, f := range importplan.Fields(p.content.Names(), p.stored, r.Get("replace") != "") {
		p.Fields = append(p.Fields, importField{f, lines[f.Name], p.warningsFor(f)})
	}
	return p, nil
}

func (p *importPlan) planPipeline(r *frame.Request) (err error) {
	if !r.HasRoleIn(p.Secret.Vault, policy.SecurityEngineer) {
		p.Warnings = append(p.Warnings, "no pipeline is changed: ask a SecurityEngineer to grant the fields")
		return nil
	}
	named := strings.TrimPrefix(r.Get("pipeline"), p.Secret.Vault+"/")
	if p.Pipeline, err = name.ParsePipeline(p.Secret.Vault + "/" + cmp.Or(named, p.Secret.Path)); err != nil {
		return frame.InvalidField("pipeline", "Enter a name of lowercase letters, digits, `-`, `_` and `.`")
	}
	current, err := hizov1.NewPipelineServiceClient(r.Conn).GetPipeline(r.Ctx,
		&hizov1.GetPipelineRequest{Vault: p.Pipeline.Vault, Name: p.Pipeline.Name})
	if p.NewPipeline = status.Code(err) == codes.NotFound; err != nil && !p.NewPipeline {
		return err
	}
	p.Runners = slices.Concat(current.GetIdentities(), current.GetUsers())
	p.Variables = importplan.Grant{
		Secret: p.Secret, Fields: p.content.Names(), Before: p.stored,
		Pipeline: p.Pipeline, Current: current, Named: named != "",
	}.Plan()
	return nil
}

func (p *importPlan) warningsFor(f importplan.Field) (warnings []string) {
	value, given := p.content.Fields[f.Name]
	switch text := string(value); {
	case !given:
		return nil
	case text == "":
		warnings = append(warnings, "the value is empty")
	case text != strings.TrimSpace(text):
		warnings = append(warnings, "the value starts or ends with white space, which is kept")
	}
	if f.Action == importplan.Add && len(p.content.Fields)*len(p.stored) <= maxSpellingPairs {
		others := slices.DeleteFunc(slices.Clone(p.stored), func(s string) bool { return p.content.Fields[s] != nil })
		if similar := frame.SimilarField(f.Name, others); similar != "" {
			warnings = append(warnings, "the secret already has `"+similar+"`: check the spelling")
		}
	}
	for _, skipped := range p.Variables.Skipped {
		if skipped.Field == f.Name {
			warnings = append(warnings, skipped.Warning)
		}
	}
	if slices.Contains(p.Variables.Withheld, f.Name) {
		warnings = append(warnings, "the pipeline may lack it on purpose: name the pipeline to grant it")
	}
	return warnings
}

func (im importer) preview(r *frame.Request) (none frame.Outcome, _ error) {
	secret, current, err := openDestination(r)
	if err != nil {
		return none, err
	}
	plan, err := im.plan(r, secret, current)
	return frame.Outcome{Block: "secrets-preview", Data: plan}, err
}

// apply changes the version that the preview has shown, and fails if that is no longer current.
// This also makes a resubmitted form repeat the same requests, which are then applied only once.
func (im importer) apply(r *frame.Request) (none frame.Outcome, _ error) {
	secret, _, err := openDestination(r)
	if err != nil {
		return none, err
	}
	version, _ := strconv.ParseUint(r.Get("version"), 10, 32) // without a preview, the secret must be new
	p, err := im.plan(r, secret, uint32(version))
	if err != nil {
		return none, err
	}
	if slices.ContainsFunc(p.Runners, func(runner string) bool { return !slices.Contains(r.PostForm["runner"], runner) }) {
		return none, apierror.Conflict("Who can run %s has changed, and nothing was stored. Review the import again.",
			p.Pipeline)
	}
	if err = p.store(r); isStale(err, p.Version) {
		return none, apierror.Conflict("%s has changed, and nothing was stored. Review the import again.", secret)
	}
	pipelines := hizov1.NewPipelineServiceClient(r.Conn)
	if err == nil && p.NewPipeline {
		_, err = pipelines.CreatePipeline(r.Step(1),
			&hizov1.CreatePipelineRequest{Vault: secret.Vault, Name: p.Pipeline.Name})
	}
	if err == nil && len(p.Variables.Set) > 0 {
		_, err = pipelines.SetVariables(r.Step(2),
			&hizov1.SetVariablesRequest{Vault: secret.Vault, Name: p.Pipeline.Name, Set: p.Variables.Set})
	}
	message := fmt.Sprintf("Imported %s into `%s`.", display.Plural(len(p.content.Fields), "field"), secret)
	return frame.Outcome{Message: message, Block: "secrets-imported", Data: p}, err
}

func (p *importPlan) store(r *frame.Request) error {
	secrets := hizov1.NewSecretServiceClient(r.Conn)
	if len(p.stored) == 0 {
		_, err := secrets.Put(r.Ctx,
			&hizov1.PutRequest{Vault: p.Secret.Vault, Path: p.Secret.Path, Fields: p.content.Fields, Cas: &p.Version})
		return err
	}
	req := &hizov1.UpdateRequest{Vault: p.Secret.Vault, Path: p.Secret.Path, Set: p.content.Fields, Cas: &p.Version}
	for _, f := range p.Fields {
		if f.Action == importplan.Drop {
			req.Unset = append(req.Unset, f.Name)
		}
	}
	_, err := secrets.Update(r.Ctx, req)
	return err
}
