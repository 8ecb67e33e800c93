package secret

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// PutMetadata changes the custom metadata, owner and description of a secret, and the expiry dates of
// its fields.
func (s *Service) PutMetadata(
	ctx context.Context, req *hizov1.PutMetadataRequest,
) (*hizov1.PutMetadataResponse, error) {
	t, err := request.OnSecret(policy.Put, req.GetVault(), req.GetPath())
	if err != nil {
		return nil, err
	}
	if err := s.limits.CheckText("reason", req.GetReason()); err != nil {
		return nil, err
	}
	unfit := apierror.Invalid("custom",
		"custom metadata has at most %d keys of 1 to %d bytes, values of at most %d bytes, and no control characters",
		fsm.MaxMetadataKeys, fsm.MaxMetadataKey, fsm.MaxMetadataValue)
	if max(len(req.GetCustom()), len(req.GetUnset())) > fsm.MaxMetadataKeys {
		return nil, unfit
	}
	if len(req.GetOwner()) > fsm.MaxOwner || len(req.GetDescription()) > fsm.MaxDescription ||
		strings.ContainsFunc(req.GetOwner()+req.GetDescription(), unicode.IsControl) {
		return nil, apierror.Invalid("description",
			"an owner has at most %d bytes and a description %d, without control characters: shorten it",
			fsm.MaxOwner, fsm.MaxDescription)
	}
	detail := "metadata only"
	if n := len(req.GetExpiresUnix()); n > 0 {
		detail += fmt.Sprintf("; expiry dates: %d changed", n)
	}
	put := &fsm.MetadataPut{
		Vault: req.GetVault(), Path: req.GetPath(), Replace: req.GetReplace(), Unset: req.GetUnset(),
		Owner: req.Owner, Description: req.Description,
	}
	for _, key := range slices.Sorted(maps.Keys(req.GetCustom())) {
		value := req.GetCustom()[key]
		if key == "" || len(key) > fsm.MaxMetadataKey || len(value) > fsm.MaxMetadataValue ||
			strings.ContainsFunc(key+value, unicode.IsControl) {
			return nil, unfit
		}
		put.Set = append(put.Set, fsm.MetadataPair{Key: key, Value: value})
	}
	_, err = s.change(ctx, &gate.Call{
		Subjects: []gate.Subject{t}, Mutation: req, Reason: req.GetReason(), Detail: detail,
	}, func(a *gate.Attempt, _ guard) (_ fsm.Body, err error) {
		if _, err := a.FindVault(put.Vault); err != nil {
			return nil, err
		}
		if _, exists := a.Store.Secret(put.Vault, put.Path); !exists && req.GetMustExist() &&
			loadMetadata(a.Store, put.Vault, put.Path) == nil {
			return nil, apierror.New(hizov1.ReasonNotFound)
		}
		if len(req.GetExpiresUnix()) > 0 {
			put.Dates, err = expiryChange(a, req)
		}
		return put, err
	})
	if err != nil {
		if apierror.From(err).Reason == hizov1.ReasonLimit && len(put.Set) > 0 {
			err = unfit
		}
		return nil, err
	}
	return &hizov1.PutMetadataResponse{}, nil
}

// loadMetadata returns the metadata of a secret, or nil if it has none.
func loadMetadata(store *fsm.Store, vault, path string) *hizov1.SecretMetadata {
	stored, ok := store.Metadata(vault, path)
	if !ok {
		return nil
	}
	out := &hizov1.SecretMetadata{
		Custom: map[string]string{}, CreatedUnix: stored.Created / 1000, UpdatedUnix: stored.Updated / 1000,
	}
	for _, p := range stored.Custom {
		out.Custom[p.Key] = p.Value
	}
	return out
}
