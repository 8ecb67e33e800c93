package gate

import (
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// actionPhrases holds the wording that denial messages use for common actions. Other actions appear
// under the name that they have in policies.
var actionPhrases = map[policy.Action]string{
	policy.Reveal:       "reveal",
	policy.Inject:       "inject",
	policy.Put:          "write",
	policy.List:         "list the secrets of",
	policy.Versions:     "list the versions of",
	policy.Delete:       "delete",
	policy.Undelete:     "undelete",
	policy.Destroy:      "destroy",
	policy.Open:         "run pipeline",
	policy.Watch:        "watch",
	policy.Consume:      "consume",
	policy.ConsumerList: "list the consumers of",
	policy.Lease:        "lease",
	policy.Connect:      "connect to",
}

// describeAction returns the words that follow "cannot" in a permission error, such as "delete
// ml/db". The object argument may be empty.
func describeAction(action policy.Action, object string) string {
	phrase, ok := actionPhrases[action]
	switch {
	case object == "" && action == policy.Open:
		return "run a pipeline"
	case object == "":
		return "perform " + string(action)
	case !ok:
		return fmt.Sprintf("perform %s on %s", action, object)
	}
	return phrase + " " + object
}

// nameObject adds the kind and name of the object to a NOT_FOUND or EXISTS error that has no
// message. Naming the object leaks no information, because the caller is authorized for every
// resource in the call.
func nameObject(err error, c *Call, subjects []Subject, store *fsm.Store) error {
	if !apierror.LacksObject(err) {
		return nameDeleted(err, subjects, store)
	}
	if c.Object != "" {
		return apierror.WithObject(err, c.Object)
	}
	var objects []string
	seen := map[string]bool{"": true}
	for _, t := range subjects {
		if seen[t.Name] {
			continue
		}
		seen[t.Name] = true
		if t.Resource.Kind() == "secret" && t.Action != policy.RotationSet {
			vault, path, _ := strings.Cut(t.Name, "/")
			if _, exists := store.Secret(vault, path); !exists && !strings.HasPrefix(string(t.Action), "rotation.") {
				return apierror.WithObject(err, "secret "+t.Name)
			}
		}
		objects = append(objects, describeObject(t))
	}
	return apierror.WithObject(err, strings.Join(objects, " or "))
}

// nameDeleted completes a DELETED error that has no message, if one of the call's secrets has a
// deleted current version. Other errors are returned unchanged.
func nameDeleted(err error, subjects []Subject, store *fsm.Store) error {
	e := apierror.From(err)
	if e == nil || e.Reason != hizov1.ReasonDeleted || e.Message != "" {
		return err
	}
	for _, t := range subjects {
		if t.Resource.Kind() != "secret" {
			continue
		}
		vault, path, _ := strings.Cut(t.Name, "/")
		if v, _ := store.Version(fsm.Ref{Vault: vault, Path: path}); v.Stage == fsm.StageCurrent && v.Deleted != 0 {
			named := *e
			named.Message = fmt.Sprintf(
				"the current version of %s is deleted: restore it with `hizo secret undelete %[1]s`", t.Name)
			return &named
		}
	}
	return err
}

// describeObject returns the kind and name of the resource in t, for an error message. For a
// secret, the result is "requested version of secret NAME", because the secret itself is assumed to
// exist.
func describeObject(t Subject) string {
	switch kind := t.Resource.Kind(); {
	case kind == "secret" && strings.HasPrefix(string(t.Action), "rotation."):
		return "rotation of secret " + t.Name
	case kind == "secret":
		return "requested version of secret " + t.Name
	// For these actions, t.Name names the secret or lease role that provides the upstream server's
	// credential. See grant.UpstreamUse.RecordRelease.
	case t.Action == policy.Connect, t.Action == policy.UpstreamCheck:
		return "upstream credential " + t.Name
	// Binding actions are handled below. Their resource is the binding's vault, so `kind` would be
	// wrong, but t.Name has the form "binding/VAULT/NAME" and already includes the right kind.
	case kind != "" && !strings.HasPrefix(string(t.Action), "binding."):
		return kind + " " + t.Name
	}
	return strings.Replace(t.Name, "/", " ", 1) // turns "user/alice" into "user alice"
}
