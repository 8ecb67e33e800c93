package pipelines

import (
	"cmp"
	"fmt"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
	"github.com/hizo/hizo/fsm"
)

// keyOf returns what identifies a variable in its pipeline: its name, or its wildcard reference.
func keyOf(v *hizov1.PipelineVariable) string {
	if v.Name == name.AllFields {
		return v.Reference
	}
	return v.Name
}

// findVariable returns the variable with the given key, or nil.
func findVariable(p *hizov1.Pipeline, key string) *hizov1.PipelineVariable {
	for _, v := range p.GetVariables() {
		if keyOf(v) == key {
			return v
		}
	}
	return nil
}

var notInVariable = regexp.MustCompile(`^[^A-Z_]+|[^A-Z0-9]+`)

// suggestVariable returns a variable name for a reference, such as DB_PASSWORD for
// hizo://ml/db#password. It returns "" unless the text is exactly one reference.
func suggestVariable(reference string) string {
	var object, field string
	if ref, err := name.ParseGrant(reference); err == nil {
		object, field = path.Base(ref.Path), ref.Field
	} else if ref, err := name.ParseLeaseReference(reference); err == nil {
		object, field = ref.Role, ref.Field
	} else if ref, err := name.ParseConnectReference(reference); err == nil {
		object, field = ref.Name, ref.Field
	}
	// A field in upper case was imported from an environment, and already has the right name.
	if _, err := name.Variable(field); object == "" || field == name.AllFields ||
		err == nil && field == strings.ToUpper(field) {
		return field
	}
	return strings.TrimPrefix(notInVariable.ReplaceAllString(strings.ToUpper(object+"_"+field), "_"), "_")
}

// referenceChoice is the data of the template "pipeline-references".
type referenceChoice struct {
	Secrets []string // VAULT/PATH
	More    bool     // whether the vault has more secrets
	Secret  string
	Fields  []fieldChoice
	Problem string // why the secret's fields are unknown
}

type fieldChoice struct{ Name, Variable string }

// chooseReferences offers the secrets of a vault, and the fields of `secret`, which may be "".
func chooseReferences(r *frame.Request, vault, secret string) (*referenceChoice, error) {
	client := hizov1.NewSecretServiceClient(r.Conn)
	list, err := client.List(r.Ctx, &hizov1.ListSecretsRequest{Vault: vault})
	if err != nil && !frame.IsDenied(err) {
		return nil, err
	}
	c := &referenceChoice{Secret: secret, More: list.GetMore()}
	for _, item := range list.GetItems() {
		c.Secrets = append(c.Secrets, vault+"/"+item.Path)
	}
	if secret == "" {
		return c, nil
	}
	resource, err := name.ParseResource(secret)
	if err != nil {
		return nil, err
	}
	if !slices.Contains(c.Secrets, secret) {
		c.Secrets = append(c.Secrets, secret)
	}
	fields, err := client.Fields(r.Ctx,
		&hizov1.FieldsRequest{Refs: []*hizov1.FieldsRequest_Ref{{Vault: resource.Vault, Path: resource.Path}}})
	if frame.IsDenied(err) {
		return nil, err
	}
	c.Problem = frame.ErrorMessage(err)
	for _, f := range fields.GetFields() {
		ref := name.Reference{Resource: resource, Field: f.Name}
		c.Fields = append(c.Fields, fieldChoice{f.Name, suggestVariable(ref.String())})
	}
	return c, nil
}

// readVariables returns the variables that the template "pipeline-references" has submitted.
func readVariables(r *frame.Request) (list []*hizov1.PipelineVariable, _ error) {
	add := func(field, variable, reference string) error {
		variable = cmp.Or(variable, suggestVariable(reference))
		switch _, err := name.Variable(variable); {
		case len(list) == fsm.MaxPipelineVariables:
			return frame.InvalidField(field, fmt.Sprintf("A pipeline has at most %d variables.", len(list)))
		case name.IsAllFields(reference):
			variable = name.AllFields
		case err != nil:
			return frame.InvalidField(field, "Use letters, digits and underscores, and do not begin with a digit.")
		case name.ReservedVariable(variable):
			return frame.InvalidField(field, variable+" controls which code a job runs. Choose another name, "+
				"or use `hizo pipeline env set --allow-reserved`.")
		case slices.ContainsFunc(list, func(v *hizov1.PipelineVariable) bool { return v.Name == variable }):
			return frame.InvalidField(field, "Another reference in this form has the same variable name.")
		}
		list = append(list, &hizov1.PipelineVariable{Name: variable, Reference: reference})
		return nil
	}
	secret, invalid := name.ParseResource(r.Get("secret"))
	for _, field := range r.PostForm["field"] {
		if invalid != nil { // each reference would hold a copy of any text
			return nil, frame.InvalidField("secret", "Select a secret.")
		}
		if err := add("as."+field, r.Get("as."+field), name.Scheme+secret.String()+"#"+field); err != nil {
			return nil, err
		}
	}
	for i, row := range pairs(r, "variable", "reference") {
		if row == [2]string{} {
			continue
		}
		if suggestVariable(row[1]) == "" && !name.IsComposition(row[1]) {
			return nil, frame.InvalidField(fmt.Sprint("reference#", i),
				"Enter a reference such as `hizo://VAULT/PATH#FIELD`, not the value itself.")
		}
		if err := add(fmt.Sprint("variable#", i), row[0], row[1]); err != nil {
			return nil, err
		}
	}
	return list, nil
}

// pairs returns the rows of a form that repeats two fields.
func pairs(r *frame.Request, left, right string) [][2]string {
	rows := make([][2]string, max(len(r.PostForm[left]), len(r.PostForm[right])))
	for column, field := range []string{left, right} {
		for i, text := range r.PostForm[field] {
			rows[i][column] = strings.TrimSpace(text)
		}
	}
	return rows
}

func grantCommand(pipeline, secret string) string {
	return frame.Command("hizo pipeline env set", pipeline,
		"VARIABLE="+name.Scheme+cmp.Or(secret, "VAULT/PATH")+"#FIELD")
}

type grantView struct {
	viewer
	Pipelines  []string
	Pipeline   string
	Secret     string
	References *referenceChoice // nil if there is no pipeline
}

func loadGrant(r *frame.Request) (frame.Page, error) {
	v := &grantView{viewer: viewer{r.Viewer}, Pipeline: r.Get("pipeline"), Secret: r.Get("secret")}
	if !v.HasRoleAnywhere(policy.SecurityEngineer) || v.Pipeline != "" && !v.Manages(v.Pipeline) {
		return frame.Page{}, needsRole(policy.SecurityEngineer)
	}
	all, err := listPipelines(r, "")
	if err != nil {
		return frame.Page{}, err
	}
	for _, p := range all {
		if v.Manages(p.ID) {
			v.Pipelines = append(v.Pipelines, p.ID)
		}
	}
	if v.Pipeline != "" && !slices.Contains(v.Pipelines, v.Pipeline) {
		return frame.Page{}, apierror.NotFound("The pipeline does not exist.")
	}
	if len(v.Pipelines) > 0 {
		// Without a pipeline or a secret, offer the secrets of the most likely vault.
		vault := name.VaultOf(cmp.Or(v.Pipeline, v.Secret, r.CurrentVault(), v.Pipelines[0]))
		v.References, err = chooseReferences(r, vault, v.Secret)
	}
	return frame.Page{
		Title: "Grant references", Data: v,
		Commands: []string{grantCommand(cmp.Or(v.Pipeline, "my-vault/my-pipeline"), v.Secret)},
	}, err
}

func grant(r *frame.Request, p name.PipelineName) (frame.Outcome, error) {
	variables, err := readVariables(r)
	if err != nil {
		return frame.Outcome{}, err
	}
	if len(variables) == 0 {
		return frame.Outcome{}, frame.InvalidField("secret", "Select a secret and at least one of its fields.")
	}
	have, err := getPipeline(r, p.String())
	if err != nil {
		return frame.Outcome{}, err
	}
	var keys, replaced []string
	for _, v := range variables {
		keys = append(keys, "`"+keyOf(v)+"`")
		if old := findVariable(have, keyOf(v)); old != nil && old.Reference != v.Reference {
			replaced = append(replaced, "`"+v.Name+"`")
		}
	}
	if len(replaced) > 0 && r.Answer("replace") == "" {
		return r.Ask("replace", "The pipeline already has "+strings.Join(replaced, ", ")+" from another source. "+
			"Replace it, or change the name above.", frame.Choice{Value: "yes", Label: "Replace"}), nil
	}
	return frame.Outcome{Message: fmt.Sprintf("The pipeline %s now gets %s.", p, strings.Join(keys, ", "))},
		setVariables(r, p, variables...)
}

func setVariables(r *frame.Request, p name.PipelineName, list ...*hizov1.PipelineVariable) error {
	_, err := hizov1.NewPipelineServiceClient(r.Conn).SetVariables(r.Ctx,
		&hizov1.SetVariablesRequest{Vault: p.Vault, Name: p.Name, Set: list})
	return err
}

// declareView is the data of the dialog for encrypted variables, and of its results.
type declareView struct {
	viewer
	Pipeline, Variable string
}

// EncryptCommand returns the shell command that encrypts a value for the variable.
func (v declareView) EncryptCommand() string {
	return frame.Command("hizo pipeline key", v.Pipeline, "-o", "pipeline.pub") + " && " +
		frame.Command("hizo pipeline encrypt --pipeline", v.Pipeline, "--name", cmp.Or(v.Variable, "VARIABLE"),
			"--key", "pipeline.pub")
}

// RequestURL returns the link with which a SecurityEngineer adds the variable.
func (v declareView) RequestURL() string { return requestURL(v.Pipeline, v.Variable) }

func loadDeclare(r *frame.Request) (frame.Page, error) {
	p, id, err := openPipeline(r, policy.PipelineOwner)
	v := declareView{viewer{r.Viewer}, id, findVariable(p, r.Get("variable")).GetName()}
	return frame.Page{Title: "Encrypted variable", Subtitle: id, Data: v, Commands: []string{
		frame.Command("hizo pipeline env set", id, cmp.Or(v.Variable, "VARIABLE")+"=encrypted"),
	}}, err
}

// declare adds or changes an encrypted variable. Only a SecurityEngineer may add a name, so a
// PipelineOwner gets a link to request it.
func declare(r *frame.Request, p name.PipelineName) (frame.Outcome, error) {
	v, encrypted := declareView{viewer{r.Viewer}, p.String(), r.Get("variable")}, r.Get("encrypted")
	if _, err := name.Variable(v.Variable); err != nil {
		return frame.Outcome{}, frame.OnField("variable", err)
	}
	err := setVariables(r, p, &hizov1.PipelineVariable{Name: v.Variable, Encrypted: encrypted})
	if frame.IsDenied(err) && !v.Manages(v.Pipeline) {
		if have, unknown := getPipeline(r, v.Pipeline); unknown == nil && findVariable(have, v.Variable) == nil {
			return frame.Outcome{Block: "pipeline-needs-approval", Data: v}, nil
		}
	}
	out := frame.Outcome{Message: fmt.Sprintf("The pipeline %s now has the encrypted variable `%s`.", p, v.Variable)}
	if encrypted == "" {
		out.Block, out.Data = "pipeline-encrypt", v
		return out, frame.OnField("variable", err)
	}
	return out, frame.OnField("encrypted", err)
}

func loadRemoveVariable(r *frame.Request) (frame.Page, error) {
	p, id, err := openPipeline(r, policy.PipelineOwner)
	if err != nil {
		return frame.Page{}, err
	}
	v := findVariable(p, r.Get("variable"))
	if v == nil {
		return frame.Page{}, apierror.NotFound("The pipeline has no such variable.")
	}
	title, lost := "Remove variable", v.Name
	if v.Name == name.AllFields {
		title, lost = "Remove all variables of this reference", "any of the variables from "+v.Reference
	}
	return frame.Page{
		Title: title, Subtitle: id,
		Commands: []string{frame.Command("hizo pipeline env unset", id, keyOf(v))},
		Data: confirmation{
			Action: "/pipeline/remove", Fields: url.Values{"pipeline": {id}, "variable": {keyOf(v)}},
			Button: title,
			Consequence: "New runs will not get " + lost + ". " +
				"A value that a job has already received stays valid until it is rotated.",
		},
	}, nil
}

func removeVariable(r *frame.Request, p name.PipelineName) (frame.Outcome, error) {
	_, err := hizov1.NewPipelineServiceClient(r.Conn).SetVariables(r.Ctx,
		&hizov1.SetVariablesRequest{Vault: p.Vault, Name: p.Name, Unset: []string{r.Get("variable")}})
	return frame.Outcome{Message: fmt.Sprintf("Removed `%s` from the pipeline %s.", r.Get("variable"), p)}, err
}
