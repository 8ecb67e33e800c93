package secret

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Update creates a new version of a secret from an existing version. It does so even if no value
// changes, because a caller without the reveal permission could otherwise confirm a guess.
func (s *Service) Update(ctx context.Context, req *hizov1.UpdateRequest) (*hizov1.PutResponse, error) {
	t, err := request.OnSecret(policy.Put, req.GetVault(), req.GetPath())
	if err != nil {
		return nil, err
	}
	var set map[string]secret.Bytes
	if len(req.GetSet()) > 0 {
		if set, err = s.parseValue(req.GetSet()); err != nil {
			return nil, err
		}
		defer envelope.WipeValue(set)
	} else if len(req.GetUnset()) == 0 && req.GetFromVersion() == 0 && !req.GetLenient() {
		return nil, apierror.Invalid("set", "name a field to set or to remove, or a version to begin with")
	}
	if err := markJSON(set, req.GetJsonFields()); err != nil {
		return nil, err
	}
	for _, field := range req.GetUnset() {
		if _, err := name.Field(field); err != nil {
			return nil, err
		}
	}
	t.Detail = fmt.Sprintf("fields: %d set, %d removed", len(req.GetSet()), len(req.GetUnset()))
	if from := req.GetFromVersion(); from != 0 {
		t.Detail = fmt.Sprintf("from version %d; %s", from, t.Detail)
	}
	return s.storeVersion(ctx, t, req, req.GetSet(), req.Cas, true,
		func(a *gate.Attempt, g guard, vault fsm.Vault, put *fsm.SecretPut) error {
			if req.GetFromVersion() != 0 {
				if err := g.checkRollback(); err != nil {
					return err
				}
				rotation := fsm.ObjRotation(vault.Name, req.GetPath())
				if a.DependOn(rotation); a.Store.Index(rotation) != 0 {
					return apierror.Conflict("%s has a rotation, so its server may reject an earlier value: change single fields with `hizo secret set`, or run `hizo rotation delete` first", t.Name)
				}
			}
			var err error
			if put.KeepsRotated, err = keptRotation(ctx, a, req); err != nil {
				return err
			}
			draft, err := a.OpenDraft(fsm.Ref{Vault: vault.Name, Path: req.GetPath(), Version: req.GetFromVersion()})
			if err != nil {
				return err
			}
			defer draft.Wipe()
			for _, field := range req.GetUnset() {
				if !draft.Unset(field) && !req.GetLenient() {
					return request.FieldNotFound(t.Name, field)
				}
			}
			for field, value := range req.GetSet() {
				_, isJSON := set[envelope.JSONMark(field)]
				draft.Set(field, value, isJSON)
			}
			switch n := len(draft.Fields()); {
			case n == 0 && !req.GetLenient():
				return apierror.Invalid("unset",
					"a secret needs at least one field: `hizo secret delete` removes the whole version")
			case n > s.limits.Fields:
				return apierror.Invalid("set", "a secret has at most %d fields: use several secrets",
					s.limits.Fields)
			case draft.Size() > s.limits.Value:
				return apierror.Newf(hizov1.ReasonTooLarge,
					"with its other fields the secret would have more than %d bytes: use several secrets",
					s.limits.Value)
			}
			put.Dates = newDates(g, req, draft.From.Version, draft.Fields(), req.GetSet())
			put.Data, err = draft.Encrypt(vault, put.Version)
			return err
		})
}

// markJSON marks fields of a value as JSON.
func markJSON(value map[string]secret.Bytes, fields []string) error {
	for _, field := range fields {
		if _, ok := value[field]; !ok {
			return apierror.Invalid("json_fields", "json_fields names a field that the request does not set")
		}
	}
	for _, field := range fields {
		value[envelope.JSONMark(field)] = secret.New(nil)
	}
	return nil
}

// checkDroppedFields returns an error if the secret's current version has fields that the request
// omits.
func checkDroppedFields(a *gate.Attempt, req *hizov1.PutRequest) error {
	current, err := a.OpenDraft(fsm.Ref{Vault: req.GetVault(), Path: req.GetPath()})
	if apierror.Code(err) == codes.NotFound {
		return nil // no readable current version, so no field can be lost
	}
	if err != nil {
		return err
	}
	defer current.Wipe()
	dropped := slices.DeleteFunc(current.Fields(), func(field string) bool {
		_, kept := req.GetFields()[field]
		return kept
	})
	// If the check-and-set version is wrong, skip this check. The state machine will report the
	// version mismatch.
	if len(dropped) == 0 || req.Cas != nil && req.GetCas() != current.From.Version {
		return nil
	}
	names := request.Truncate(strings.Join(dropped, ", "), 1000)
	e := apierror.Conflict("this would drop %s from %s/%s: `hizo secret set` keeps the other fields, and `hizo secret put --replace` drops them", names, req.GetVault(), req.GetPath())
	e.Info = map[string]string{
		hizov1.InfoDroppedFields: names, hizov1.InfoCurrentVersion: fmt.Sprint(current.From.Version),
	}
	return e
}
