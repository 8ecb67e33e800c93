package pipelines

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

func isWorkload(principal string) bool { return strings.HasPrefix(principal, "workload/") }

type allowView struct {
	Pipeline    string
	Suggestions []string
}

func loadAllow(r *frame.Request) (frame.Page, error) {
	p, id, err := openPipeline(r, policy.SecurityEngineer)
	if err != nil {
		return frame.Page{}, err
	}
	v := allowView{Pipeline: id}
	v.Suggestions, err = freeWorkloads(r, p.Vault)
	if !r.Sees("") {
		v.Suggestions = append(v.Suggestions, r.Me.GetPrincipal())
	} else if err == nil {
		// The first page is enough, because any name can be typed.
		var users *hizov1.ListIdentitiesResponse
		users, err = hizov1.NewIdentityServiceClient(r.Conn).ListUsers(r.Ctx, &hizov1.ListIdentitiesRequest{})
		for _, u := range users.GetIdentities() {
			if !u.Disabled && !slices.Contains(p.Users, u.Principal) {
				v.Suggestions = append(v.Suggestions, u.Principal)
			}
		}
	}
	return frame.Page{
		Title: "Allow to run", Subtitle: id, Data: v,
		Commands: []string{frame.Command("hizo pipeline allow", id, "user/NAME")},
	}, err
}

func allow(r *frame.Request, p name.PipelineName) (frame.Outcome, error) {
	return frame.Outcome{Message: fmt.Sprintf("%s may now run the pipeline %s.", r.Get("runner"), p)},
		frame.OnField("runner", setRunner(r, p, false))
}

func loadDisallow(r *frame.Request) (frame.Page, error) {
	p, id, err := openPipeline(r, policy.SecurityEngineer)
	runner := r.Get("runner")
	if err == nil && !slices.Contains(slices.Concat(p.Identities, p.Users), runner) {
		err = apierror.NotFound("This workload, user or group is not allowed to run the pipeline.")
	}
	return frame.Page{
		Title: "Remove access", Subtitle: id, Commands: []string{frame.Command("hizo pipeline disallow", id, runner)},
		Data: confirmation{
			Action: "/pipeline/disallow", Fields: url.Values{"pipeline": {id}, "runner": {runner}},
			Button: "Remove access",
			Consequence: runner + " will no longer get the pipeline's values. " +
				"A value that it has already received stays valid until it is rotated.",
		},
	}, err
}

func disallow(r *frame.Request, p name.PipelineName) (frame.Outcome, error) {
	return frame.Outcome{Message: fmt.Sprintf("%s may no longer run the pipeline %s.", r.Get("runner"), p)},
		setRunner(r, p, true)
}

// setRunner allows or disallows the workload, user or group in the form field "runner".
func setRunner(r *frame.Request, p name.PipelineName, remove bool) (err error) {
	client, who := hizov1.NewPipelineServiceClient(r.Conn), []string{r.Get("runner")}
	switch {
	case !isWorkload(who[0]):
		_, err = client.SetUsers(r.Ctx,
			&hizov1.SetUsersRequest{Vault: p.Vault, Name: p.Name, Users: who, Remove: remove})
	case remove:
		_, err = client.SetIdentities(r.Ctx, &hizov1.SetIdentitiesRequest{Vault: p.Vault, Name: p.Name, Remove: who})
	default:
		_, err = client.SetIdentities(r.Ctx, &hizov1.SetIdentitiesRequest{Vault: p.Vault, Name: p.Name, Add: who})
	}
	return err
}

// requestURL returns a link that a user sends to a SecurityEngineer. It opens a form that adds the
// missing reference, encrypted variable or user to the pipeline.
func requestURL(pipeline, missing string) string {
	return frame.URL("/pipeline", "name", pipeline, "dialog", "access-request",
		"d.pipeline", pipeline, "d.ask", missing)
}

// requestView is an access request for a user, a reference, or else an encrypted variable.
type requestView struct{ Pipeline, User, Reference, Variable string }

func loadAccessRequest(r *frame.Request) (frame.Page, error) {
	_, id, err := openPipeline(r, policy.SecurityEngineer)
	if err != nil {
		return frame.Page{}, err
	}
	// Anyone can craft the link, so accept exactly one reference or name. Longer text could hide a
	// second reference from the approving user.
	v, ask := requestView{Pipeline: id}, r.Get("ask")
	command := frame.Command("hizo pipeline env set", id)
	if variable := suggestVariable(ask); variable == name.AllFields {
		v.Reference, command = ask, frame.Command(command, ask)
	} else if variable != "" {
		v.Reference, v.Variable, command = ask, variable, frame.Command(command, variable+"="+ask)
	} else if _, err := name.Variable(ask); err == nil {
		v.Variable, command = ask, frame.Command(command, ask+"=encrypted")
	} else if who, err := name.ParsePrincipal(ask); err == nil && who.Kind == name.KindUser {
		v.User, command = ask, frame.Command("hizo pipeline allow", id, ask)
	} else {
		return frame.Page{}, frame.Invalid("The link must request exactly one reference, variable or user.")
	}
	return frame.Page{Title: "Access request", Subtitle: id, Data: v, Commands: []string{command}}, nil
}
