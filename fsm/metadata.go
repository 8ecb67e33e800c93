package fsm

import (
	"maps"
	"slices"
	"strings"
)

// Limits on the custom metadata of one path. They match those of HashiCorp Vault.
const (
	MaxMetadataKeys  = 64
	MaxMetadataKey   = 128 // maximum length in bytes
	MaxMetadataValue = 512 // maximum length in bytes
)

// Maximum lengths in bytes of a secret's owner and description.
const (
	MaxOwner       = 128
	MaxDescription = 512
)

// Metadata holds the labels of a secret path. It is not encrypted and grants no
// permission. It is stored apart from the Secret object, so that it can exist before the secret's
// first version and is not rewritten with each new version.
type Metadata struct {
	Custom             []MetadataPair // sorted by key
	Created, Updated   int64
	Owner, Description string
}

// MetadataPair is one entry of Metadata.
type MetadataPair struct{ Key, Value string }

// MetadataPut changes the metadata of a secret path, even if the path has no version yet. The
// result is CodeLimit if the updated metadata would exceed a limit.
type MetadataPut struct {
	Vault, Path string
	Replace     bool // delete all existing custom entries first
	Set         []MetadataPair
	Unset       []string

	Owner, Description *string    // nil keeps the text
	Dates              DateChange // new expiry dates of the current version; zero if none changes
}

func objMetadata(vault, path string) string { return "metadata/" + vault + "/" + path }

// Metadata returns the metadata of a path.
func (s *Store) Metadata(vault, path string) (Metadata, bool) {
	return read[Metadata](s, objMetadata(vault, path))
}

func (b *MetadataPut) apply(t *tx) outcome {
	if !isSegment(b.Vault) || !isPath(b.Path) {
		return reject(CodeInvalid)
	}
	if find[Vault](t, ObjVault(b.Vault)) == nil {
		return reject(CodeNotFound)
	}
	name := objMetadata(b.Vault, b.Path)
	next, custom := Metadata{Created: t.time, Updated: t.time}, map[string]string{}
	if have := find[Metadata](t, name); have != nil {
		next.Created, next.Owner, next.Description = have.Created, have.Owner, have.Description
		if !b.Replace {
			for _, p := range have.Custom {
				custom[p.Key] = p.Value
			}
		}
	}
	for _, key := range b.Unset {
		delete(custom, key)
	}
	for _, p := range b.Set {
		if p.Key == "" || len(p.Key) > MaxMetadataKey || len(p.Value) > MaxMetadataValue {
			return reject(CodeLimit)
		}
		custom[strings.Clone(p.Key)] = strings.Clone(p.Value)
	}
	if b.Owner != nil {
		next.Owner = strings.Clone(*b.Owner)
	}
	if b.Description != nil {
		next.Description = strings.Clone(*b.Description)
	}
	if len(custom) > MaxMetadataKeys || len(next.Owner) > MaxOwner || len(next.Description) > MaxDescription {
		return reject(CodeLimit)
	}
	for _, key := range slices.Sorted(maps.Keys(custom)) {
		next.Custom = append(next.Custom, MetadataPair{key, custom[key]})
	}
	t.put(name, &next)
	if b.Dates.From != 0 {
		return t.changeExpiry(b.Vault, b.Path, b.Dates)
	}
	return done()
}
