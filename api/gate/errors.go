package gate

import (
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// actionPhrases describes the common actions in denials. Other actions appear under their Cedar id.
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

// describeAction returns the words that follow "cannot" in a denial. object may be empty.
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
// message. This discloses nothing, because the caller was authorized for all subjects.
func nameObject(err error, c *Call, subjects []Subject, store *fsm.Store) error {
	if !apierror.LacksObject(err) {
		return err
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

// describeObject returns the kind and name of a subject's object. It assumes that a secret exists,
// so what is missing is its version.
func describeObject(t Subject) string {
	switch kind := t.Resource.Kind(); {
	case kind == "secret" && strings.HasPrefix(string(t.Action), "rotation."):
		return "rotation of secret " + t.Name
	case kind == "secret":
		return "requested version of secret " + t.Name
	case t.Action == policy.Connect, t.Action == policy.UpstreamCheck: // see grant.UpstreamUse.RecordRelease
		return "upstream credential " + t.Name
	case kind != "":
		return kind + " " + t.Name
	}
	return strings.Replace(t.Name, "/", " ", 1) // KIND/NAME, such as user/alice or issuer/ci
}
