package web

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
)

func (h *handler) pipelineRoutes() {
	h.screen("/pipeline", screen{template: "pipeline", load: loadPipeline, live: true})
	for path, do := range map[string]func(*request, name.PipelineName) (outcome, error){
		"declare": pipelineDeclare, "grant": pipelineGrant, "allow": pipelineAllow,
	} {
		h.action("/pipeline/"+path, action{do: func(r *request) (outcome, error) {
			p, err := name.ParsePipeline(r.get("name"))
			if err != nil {
				return outcome{}, err
			}
			return do(r, p)
		}})
	}
}

// pipelineView is the data of the Pipeline screen.
type pipelineView struct {
	*hizov1.CheckPipelineResponse
	viewer
	Name, Me string
	Engineer bool
	Owner    bool // also true for a SecurityEngineer

	// Asked holds the values that prefill the form for granting access. They come from the query
	// parameters of an access request link.
	Asked struct{ Variable, Reference, User string }
}

func newPipelineView(r *request, p name.PipelineName) *pipelineView {
	return &pipelineView{
		viewer: r.viewer, Name: p.String(), Me: r.me.GetPrincipal(), Engineer: r.hasRoleIn(p.Vault, "SecurityEngineer"),
		Owner: r.hasRoleIn(p.Vault, "SecurityEngineer", "PipelineOwner"),
	}
}

func loadPipeline(r *request) (page, error) {
	p, err := name.ParsePipeline(r.get("name"))
	if err != nil {
		return page{}, err
	}
	v := newPipelineView(r, p)
	v.CheckPipelineResponse, err = hizov1.NewPipelineServiceClient(r.conn).Check(r.ctx, &hizov1.CheckPipelineRequest{
		Vault: p.Vault, Name: p.Name, WithRuns: !r.live,
	})
	if err != nil {
		return page{}, err
	}
	// Anyone can craft this link, so prefill the form only if the parameter is exactly one secret
	// reference or variable name. Longer text could hide a second reference from the approving
	// user.
	ask := r.get("ask")
	if ref, err := name.ParseGrant(ask); err == nil {
		v.Asked.Reference, v.Asked.Variable = ask, strings.ToUpper(
			strings.NewReplacer("-", "_", ".", "_").Replace(ref.Field))
	} else if ref, err := name.ParseConnectReference(ask); err == nil {
		v.Asked.Reference, v.Asked.Variable = ask, strings.ToUpper(
			strings.NewReplacer("-", "_", ".", "_").Replace(ref.Name+"_"+ref.Field))
	} else if _, err := name.Variable(ask); err == nil {
		v.Asked.Variable = ask
	} else if who, err := name.ParsePrincipal(ask); err == nil && who.Kind == name.KindUser {
		v.Asked.User = ask
	}
	return page{
		Title: "Pipeline " + v.Name, Question: "What will my next run get, and if something is denied, why?", Data: v,
		Commands: []string{
			command("hizo pipeline check", v.Name), command("hizo pipeline env set", v.Name, "NAME=encrypted"),
		},
	}, nil
}

// Ask returns a link that a user can send to a SecurityEngineer to request missing access. The link
// opens a prefilled form.
func (v *pipelineView) Ask(missing string) string {
	return link("/pipeline", "name", v.Name, "ask", missing)
}

// Depends reports whether access to some variable can only be decided at run time.
func (v *pipelineView) Depends() bool {
	return slices.ContainsFunc(v.Variables, func(v *hizov1.CheckPipelineResponse_Variable) bool {
		return v.Verdict == "depends"
	})
}

// SecretOf returns the VAULT/PATH of a secret reference. It returns "" for any other source, and if
// the user cannot see the secret's screen.
func (v *pipelineView) SecretOf(source string) string {
	ref, err := name.ParseGrant(source)
	if err != nil || !v.Sees(ref.Vault) {
		return ""
	}
	return ref.Resource.String()
}

// EncryptCommand returns the shell command that encrypts a value for a variable.
func (v *pipelineView) EncryptCommand(variable string) string {
	return command("hizo pipeline key", v.Name, "-o", "pipeline.pub") + " && " + command("hizo pipeline encrypt",
		"--pipeline", v.Name, "--name", variable, "--key", "pipeline.pub")
}

// pipelineDeclare adds an encrypted variable to a pipeline. Adding a new name requires the
// pipeline.grant permission. A user without that permission is shown a link for requesting the
// change from a SecurityEngineer.
func pipelineDeclare(r *request, p name.PipelineName) (outcome, error) {
	v := newPipelineView(r, p)
	v.Asked.Variable = r.get("variable")
	out, err := pipelineSet(r, p, &hizov1.PipelineVariable{Name: v.Asked.Variable, Encrypted: r.get("encrypted")})
	switch {
	case !v.Engineer && reasonOf(err) == hizov1.ReasonPermissionDenied && pipelineLacks(r, p, v.Asked.Variable):
		return outcome{Block: "pipeline-ask", Data: v}, nil
	case err == nil && r.get("encrypted") == "":
		out.Block, out.Data = "pipeline-encrypt", v
	}
	return out, err
}

// pipelineLacks reports whether a pipeline has no variable with the given name. It returns false if
// the pipeline cannot be loaded.
func pipelineLacks(r *request, p name.PipelineName, variable string) bool {
	have, err := hizov1.NewPipelineServiceClient(r.conn).GetPipeline(r.ctx,
		&hizov1.GetPipelineRequest{Vault: p.Vault, Name: p.Name})
	return err == nil && !slices.ContainsFunc(have.Variables, func(v *hizov1.PipelineVariable) bool {
		return v.Name == variable
	})
}

func pipelineGrant(r *request, p name.PipelineName) (outcome, error) {
	return pipelineSet(r, p, &hizov1.PipelineVariable{Name: r.get("variable"), Reference: r.get("reference")})
}

func pipelineSet(r *request, p name.PipelineName, v *hizov1.PipelineVariable) (outcome, error) {
	_, err := hizov1.NewPipelineServiceClient(r.conn).SetVariables(r.ctx, &hizov1.SetVariablesRequest{
		Vault: p.Vault, Name: p.Name, Set: []*hizov1.PipelineVariable{v},
	})
	return outcomeOf(err, "The pipeline %s now has the variable %s.", p, v.Name)
}

func pipelineAllow(r *request, p name.PipelineName) (outcome, error) {
	_, err := hizov1.NewPipelineServiceClient(r.conn).SetUsers(r.ctx, &hizov1.SetUsersRequest{
		Vault: p.Vault, Name: p.Name, Users: []string{r.get("user")},
	})
	return outcomeOf(err, "%s may now run the pipeline.", r.get("user"))
}
