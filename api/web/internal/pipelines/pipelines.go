// Package pipelines is the part of the web UI for pipelines and workloads.
package pipelines

import (
	"embed"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

//go:embed *.html *.css
var files embed.FS

// Register adds the package's screens, dialogs and actions to h.
func Register(h *frame.Handler) {
	h.Templates(files, nil)
	h.Screen("/pipelines", frame.Screen{Template: "pipelines", Load: loadPipelines})
	h.Screen("/pipeline", frame.Screen{Template: "pipeline", Load: loadPipeline, Section: "/pipelines", Live: true})
	h.Screen("/workloads", frame.Screen{Template: "workloads", Load: loadWorkloads})
	h.Screen("/workload", frame.Screen{Template: "workload", Load: loadWorkload, Section: "/workloads", Live: true})

	const confirm = "pipelines-confirm"
	h.Dialog("new-pipeline", frame.Dialog{Template: "pipeline-new", Load: loadNewPipeline, Icon: "pipe", Class: "medium"})
	h.Dialog("grant-reference",
		frame.Dialog{Template: "pipeline-grant", Load: loadGrant, Icon: "key", Class: "medium"})
	h.Dialog("encrypted-variable", frame.Dialog{Template: "pipeline-declare", Load: loadDeclare, Icon: "shield"})
	h.Dialog("access-request", frame.Dialog{Template: "pipeline-request", Load: loadAccessRequest, Icon: "shield"})
	h.Dialog("allow-runner", frame.Dialog{Template: "pipeline-allow", Load: loadAllow, Icon: "user"})
	h.Dialog("remove-runner", frame.Dialog{Template: confirm, Load: loadDisallow})
	h.Dialog("remove-variable", frame.Dialog{Template: confirm, Load: loadRemoveVariable})
	h.Dialog("delete-pipeline", frame.Dialog{Template: confirm, Load: loadDeletePipeline})
	h.Dialog("new-workload", frame.Dialog{Template: "workload-new", Load: loadNewWorkload, Icon: "box", Class: "medium"})
	h.Dialog("new-binding",
		frame.Dialog{Template: "workload-bind", Load: loadNewBinding, Icon: "box", Class: "medium"})
	h.Dialog("delete-binding", frame.Dialog{Template: confirm, Load: loadDeleteBinding})

	for path, do := range map[string]func(*frame.Request) (frame.Outcome, error){
		"/pipeline/create":   createPipeline,
		"/pipeline/grant":    onPipeline(grant),
		"/pipeline/declare":  onPipeline(declare),
		"/pipeline/remove":   onPipeline(removeVariable),
		"/pipeline/allow":    onPipeline(allow),
		"/pipeline/disallow": onPipeline(disallow),
		"/pipeline/delete":   onPipeline(deletePipeline),
		"/workload/create":   createWorkload,
		"/workload/bind":     createBinding,
		"/workload/unbind":   deleteBinding,
	} {
		h.Action(path, frame.Action{Do: do})
	}
}

// viewer is embedded in the data of the package's templates.
type viewer struct{ frame.Viewer }

// Manages reports whether the user is a SecurityEngineer in the vault of an object, VAULT/NAME.
func (v viewer) Manages(object string) bool {
	return v.HasRoleIn(name.VaultOf(object), policy.SecurityEngineer)
}

// Owns reports whether the user can set the encrypted variables of a pipeline.
func (v viewer) Owns(pipeline string) bool {
	return v.HasRoleIn(name.VaultOf(pipeline), policy.SecurityEngineer, policy.PipelineOwner)
}

// Short returns an object's name, VAULT/NAME, without the vault.
func (viewer) Short(object string) string { return withoutVault(object) }

// Principal returns the name and icon of a workload, user or group. The link has a URL only if the
// user can open it.
func (v viewer) Principal(principal string) frame.Link {
	kind, rest, _ := strings.Cut(principal, "/")
	link := frame.Link{Text: rest, Icon: "user"}
	switch kind {
	case "workload":
		if link.Text, link.Icon = withoutVault(rest), "box"; v.Sees(rest) {
			link.URL = frame.URL("/workload", "name", rest)
		}
	case "user":
		if v.Sees("") {
			link.URL = frame.URL("/user", "name", rest)
		}
	default:
		link.Text = principal
	}
	return link
}

func withoutVault(object string) string {
	_, rest, _ := strings.Cut(object, "/")
	return rest
}

// needsRole returns the error of a dialog whose form the user could not submit.
func needsRole(role string) error {
	return apierror.Newf(hizov1.ReasonPermissionDenied, "This requires the role %s in the vault.", role)
}

// vaultChoice is the data of the template "pipelines-vault".
type vaultChoice struct {
	Vaults []string // empty only if the cluster has no vault
	Vault  string
}

// chooseVault offers the vaults in which the user has one of the roles, and selects `wanted` if it
// is among them.
func chooseVault(r *frame.Request, wanted string, roles ...string) (vaultChoice, error) {
	if !r.HasRoleAnywhere(roles...) {
		return vaultChoice{}, needsRole(strings.Join(roles, " or "))
	}
	vaults, err := r.Vaults(roles...)
	if len(vaults) == 0 {
		return vaultChoice{}, err
	}
	return vaultChoice{vaults, vaults[max(slices.Index(vaults, wanted), 0)]}, nil
}

// confirmation is the data of the template "pipelines-confirm".
type confirmation struct {
	Action      string
	Fields      url.Values
	Consequence string
	Button      string
}

// incomplete is the data of the template "pipelines-incomplete".
type incomplete struct {
	Problem, URL string
}

// created finishes an action that has created the object at `address`, and has then made further
// changes, which returned err. If submitting the form again cannot help, the user is told what
// exists and what failed.
func created(r *frame.Request, object, address string, err error) (frame.Outcome, error) {
	if err == nil || frame.IsTransient(err) || frame.ReasonOf(err) == hizov1.ReasonPasskeyNeeded {
		return frame.Outcome{Go: address}, err
	}
	problem := name.ElideCredentials(frame.ErrorMessage(err), slices.Concat(slices.Collect(maps.Values(r.Form))...))
	return frame.Outcome{
		Message: "Created the " + object + ".", Block: "pipelines-incomplete", Data: incomplete{problem, address},
	}, nil
}

// commandInVault returns a CLI command whose optional argument is a vault.
func commandInVault(command, vault string) string {
	if vault == "" {
		return command
	}
	return frame.Command(command, vault)
}
