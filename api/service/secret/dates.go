package secret

import (
	"maps"
	"slices"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/fsm"
)

// maxExpiry is the last second of the year 9999. It also rejects dates in milliseconds.
const maxExpiry = 253402300799

func checkExpiry(unix int64) error {
	if unix < 0 || unix > maxExpiry {
		return apierror.Invalid("expires_unix", "an expiry date is in Unix seconds, from 1970 to 9999")
	}
	return nil
}

// newDates returns the dates of a version with the sorted `fields`. The version is made from version
// `from` (0: the current one) by writing the fields in `set`.
//
// A written field keeps its dates if its value stays the same. For a caller who may not reveal the
// secret it always counts as changed, because an unchanged age would confirm a guess.
func newDates(g guard, req writeRequest, from uint32, fields []string, set map[string][]byte) fsm.DateChange {
	change := g.a.CompareFields(fsm.Ref{Vault: req.GetVault(), Path: req.GetPath(), Version: from},
		fields, set, !g.active)
	for i, field := range fields {
		if _, ok := set[field]; ok {
			change.Fields[i].Expires = req.GetExpiresUnix() * 1000
		}
	}
	return change
}

// expiryChange returns the change that sets expiry dates of the current version's fields.
func expiryChange(a *gate.Attempt, req *hizov1.PutMetadataRequest) (none fsm.DateChange, err error) {
	current, err := a.OpenDraft(fsm.Ref{Vault: req.GetVault(), Path: req.GetPath()})
	if err != nil {
		return none, err
	}
	defer current.Wipe()
	fields := current.Fields()
	change := fsm.NewDateChange(current.From.Version, fields, fields, func(string) bool { return true })
	for _, field := range slices.Sorted(maps.Keys(req.GetExpiresUnix())) {
		unix := req.GetExpiresUnix()[field]
		i, ok := slices.BinarySearch(fields, field)
		if !ok { // the error omits the name, which could be a value pasted by mistake
			return none, apierror.NotFound("%s/%s has no field of that name: see `hizo secret fields %[1]s/%[2]s`",
				req.GetVault(), req.GetPath())
		}
		if err := checkExpiry(unix); err != nil {
			return none, err
		}
		if change.Fields[i].Expires = unix * 1000; unix == 0 {
			change.Fields[i].Expires = -1
		}
	}
	return change, nil
}

// summarize describes a secret for List and Versions.
func summarize(store *fsm.Store, sec *fsm.Secret, now int64) *hizov1.ListSecretsResponse_Item {
	metadata, _ := store.Metadata(sec.Vault, sec.Path)
	age := store.SecretAge(sec.Vault, sec.Path)
	item := &hizov1.ListSecretsResponse_Item{
		Path: sec.Path, Current: sec.Current, Owner: metadata.Owner, Description: metadata.Description,
		LastUsedUnix: age.Used / 1000, OldestFieldUnix: age.Fields.Changed / 1000,
		ExpiresUnix: age.Fields.Expires / 1000, Due: string(store.Due(sec.Vault, sec.Path, age.Fields, now)),
		Unused: store.IsUnused(sec.Vault, sec.Path, age, now),
	}
	newest, _ := store.Version(fsm.Ref{Vault: sec.Vault, Path: sec.Path, Version: sec.Next - 1})
	item.UpdatedUnix = newest.Created / 1000
	return item
}
