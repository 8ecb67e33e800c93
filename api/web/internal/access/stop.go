package access

import (
	"net/url"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/web/internal/frame"
)

func stopRoutes(h *frame.Handler) {
	h.Dialog("stop-identity", frame.Dialog{Template: "access-stop", Load: loadStop, Icon: "ban", Class: "medium"})
	h.Action("/identities/stop", frame.Action{Do: stop})
	h.Screen("/user/stopped", frame.Screen{
		Template: "access-stopped", Load: loadStopped("user/"), Section: "/users", Live: true,
	})
	h.Screen("/workload/stopped", frame.Screen{
		Template: "access-stopped", Load: loadStopped("workload/"), Section: "/workloads", Live: true,
	})
	h.Dialog("enable-identity", frame.Dialog{Template: "access-enable", Load: loadEnable, Icon: "play"})
	h.Action("/identities/enable", frame.Action{Do: enable})
}

// loadExposure loads an identity with everything that a stop revokes.
func loadExposure(r *frame.Request, principal string) (*identity, error) {
	who, err := loadIdentity(r, principal)
	if err != nil {
		return nil, err
	}
	who.loadLeases(r)
	if who.loadValues(r); who.Disabled {
		who.loadRotations(r)
	}
	return who, nil
}

func loadStop(r *frame.Request) (frame.Page, error) {
	who, err := loadExposure(r, r.Get("principal"))
	if err != nil {
		return frame.Page{}, err
	}
	kind, _ := splitPrincipal(who.Principal)
	return frame.Page{
		Title: "Stop " + kind, Subtitle: who.Name, Data: who,
		Commands: []string{identityCommand("stop", who.Principal) + who.sinceFlag()},
	}, nil
}

// stop disables an identity and rotates the selected secrets. It uses one RPC, so it takes one
// passkey signature.
func stop(r *frame.Request) (frame.Outcome, error) {
	stopped, err := hizov1.NewIdentityServiceClient(r.Conn).Stop(r.Ctx, &hizov1.StopIdentityRequest{
		Principal: r.Get("principal"), Reason: r.Get("reason"), Rotate: r.PostForm["rotate"],
	})
	next := stoppedURL(stopped.GetPrincipal())
	if r.Get("since") == "all" {
		next += "&since=all"
	}
	return frame.Outcome{Go: next}, err
}

type stoppedView struct {
	*identity
	Grants    *hizov1.ListGrantsResponse // loaded only with a cluster-wide role
	GrantsErr error
}

// loadStopped returns the Load function of the screen that shows what a stop has revoked, and what
// is left to do.
func loadStopped(prefix string) func(*frame.Request) (frame.Page, error) {
	return func(r *frame.Request) (frame.Page, error) {
		who, err := loadExposure(r, prefix+r.Get("name"))
		if err != nil {
			return frame.Page{}, err
		}
		v := stoppedView{identity: who}
		if who.Disabled && r.Sees("") {
			v.Grants, v.GrantsErr = hizov1.NewIdentityServiceClient(r.Conn).ListGrants(r.Ctx,
				&hizov1.ListGrantsRequest{Principal: who.Principal})
		}
		return frame.Page{Title: who.Name, Vault: who.Vault, Data: v, Commands: []string{
			frame.Command("hizo audit what --valid", who.Principal) + who.sinceFlag(),
			frame.Command("hizo lease list --identity", who.Principal),
		}}, nil
	}
}

func loadEnable(r *frame.Request) (frame.Page, error) {
	who, err := loadIdentity(r, r.Get("principal"))
	if err != nil {
		return frame.Page{}, err
	}
	kind, _ := splitPrincipal(who.Principal)
	return frame.Page{
		Title: "Enable " + kind, Subtitle: who.Name, Data: url.Values{"principal": {who.Principal}},
		Commands: []string{identityCommand("enable", who.Principal)},
	}, nil
}

func enable(r *frame.Request) (frame.Outcome, error) {
	identities := hizov1.NewIdentityServiceClient(r.Conn)
	kind, name := splitPrincipal(r.Get("principal"))
	call := identities.DisableUser
	if kind == "workload" {
		call = identities.DisableWorkload
	}
	enabled, err := call(r.Ctx, &hizov1.DisableRequest{Name: name, Enable: true})
	return frame.Outcome{Message: "`" + enabled.GetPrincipal() + "` is enabled."}, err
}
