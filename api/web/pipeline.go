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
	Name, Me string
	Engineer bool

	// Asked holds the form values that a grant request link prefills.
	Asked struct{ Variable, Reference, User string }
}

func newPipelineView(r *request, p name.PipelineName) *pipelineView {
	return &pipelineView{Name: p.String(), Me: r.me.GetPrincipal(), Engineer: r.hasRole("SecurityEngineer")}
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
	// Anyone can craft a grant request link, so the link may prefill only one plain name. A
	// composition (text with embedded references) could hide a second reference.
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
		Title: "Pipeline " + v.Name, Question: "What will my next run get, and if something is refused, why?", Data: v,
		Commands: []string{
			command("hizo pipeline check", v.Name), command("hizo pipeline env set", v.Name, "NAME=sealed"),
		},
	}, nil
}

// Ask returns a link that shows a SecurityEngineer a prefilled form for a missing grant.
func (v *pipelineView) Ask(missing string) string {
	return link("/pipeline", "name", v.Name, "ask", missing)
}

// Depends reports whether access to some variable can only be decided at run time.
func (v *pipelineView) Depends() bool {
	return slices.ContainsFunc(v.Variables, func(v *hizov1.CheckPipelineResponse_Variable) bool {
		return v.Verdict == "depends"
	})
}

// SecretOf returns the VAULT/PATH of a secret reference, or "" for any other source.
func (*pipelineView) SecretOf(source string) string {
	ref, err := name.ParseGrant(source)
	if err != nil {
		return ""
	}
	return ref.Resource.String()
}

// Seal returns the shell command that encrypts a value for a variable.
func (v *pipelineView) Seal(variable string) string {
	return command("hizo pipeline key", v.Name, "-o", "pipeline.pub") + " && " + command("hizo pipeline encrypt",
		"--pipeline", v.Name, "--name", variable, "--key", "pipeline.pub")
}

// pipelineDeclare declares an encrypted variable. Adding a variable name counts as a grant, which a
// PipelineOwner cannot make, so a PipelineOwner gets a link to send to a SecurityEngineer.
func pipelineDeclare(r *request, p name.PipelineName) (outcome, error) {
	v := newPipelineView(r, p)
	v.Asked.Variable = r.get("variable")
	out, err := pipelineSet(r, p, &hizov1.PipelineVariable{Name: v.Asked.Variable, Encrypted: r.get("sealed")})
	switch {
	case !v.Engineer && reasonOf(err) == hizov1.ReasonPermissionDenied && pipelineLacks(r, p, v.Asked.Variable):
		return outcome{Block: "pipeline-ask", Data: v}, nil
	case err == nil && r.get("sealed") == "":
		out.Block, out.Data = "pipeline-seal", v
	}
	return out, err
}

// pipelineLacks reports whether a pipeline is known to have no variable of this name.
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
