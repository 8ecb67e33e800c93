package fsm

import (
	"maps"
	"slices"
	"strings"
)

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
		next.Created = have.Created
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
	if len(custom) > MaxMetadataKeys {
		return reject(CodeLimit)
	}
	for _, key := range slices.Sorted(maps.Keys(custom)) {
		next.Custom = append(next.Custom, MetadataPair{key, custom[key]})
	}
	t.put(name, &next)
	return done()
}
