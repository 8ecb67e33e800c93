package overview

import (
	"cmp"
	"slices"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// dueSecret is a secret that meets a condition. `at` is the date that the condition is about.
type dueSecret struct {
	path string
	at   int64
}

// checkSecrets reports the secrets that are due or unused, among those that the caller may list.
func (s *survey) checkSecrets() error {
	err := errHidden
	if len(s.vaults(policy.List)) > 0 { // even if no vault exists yet
		err = nil
	}
	for _, vault := range s.reachableVaults() {
		s.seen.vaults++
		found := map[hizov1.Condition][]dueSecret{}
		for _, folder := range s.listableFolders(vault) {
			err = nil
			for path, age := range s.Store.SecretAges(vault, folder) {
				if s.ctx.Err() != nil {
					return s.ctx.Err()
				}
				s.seen.addSecret(vault, path, age, s.Now)
				add := func(c hizov1.Condition, at int64) { found[c] = append(found[c], dueSecret{path, at}) }
				switch s.Store.Due(vault, path, age.Fields, s.Now) {
				case fsm.DueExpired:
					add(hizov1.SecretExpired, age.Fields.Expires)
				case fsm.DueOld:
					add(hizov1.SecretOld, age.Fields.Changed)
				case fsm.DueExpiring:
					add(hizov1.SecretExpiring, age.Fields.Expires)
				}
				if s.Store.IsUnused(vault, path, age, s.Now) {
					add(hizov1.SecretUnused, cmp.Or(age.Used, age.Created))
				}
			}
		}
		for _, c := range []hizov1.Condition{
			hizov1.SecretExpired, hizov1.SecretOld, hizov1.SecretExpiring, hizov1.SecretUnused,
		} {
			slices.SortStableFunc(found[c], func(a, b dueSecret) int { return cmp.Compare(a.at, b.at) })
			shown := found[c][:min(len(found[c]), maxItemsPerKind)]
			s.omitted += len(found[c]) - len(shown)
			for _, secret := range shown {
				s.addSecret(c, vault, secret)
			}
		}
	}
	return err
}

// addSecret adds one item. It names no field, because listing a secret does not permit seeing those.
func (s *survey) addSecret(c hizov1.Condition, vault string, secret dueSecret) {
	name, date := vault+"/"+secret.path, time.UnixMilli(secret.at).UTC().Format(time.DateOnly)
	item := c.Warning(name, "", "hizo secret fields "+name)
	switch c {
	case hizov1.SecretExpired:
		item.Since(secret.at).Text = "A field expired on " + date + "."
	case hizov1.SecretOld:
		item.Since(secret.at + s.Store.MaxAge(vault)).Text = "A field has not changed since " + date +
			", and exceeds the vault's maximum age."
	case hizov1.SecretExpiring:
		item.Text = "A field expires on " + date + "."
	default:
		item.Text, item.Command = "Not used since "+date+".", "hizo secret list "+name
	}
	if metadata, _ := s.Store.Metadata(vault, secret.path); metadata.Owner != "" {
		item.Text += " Owner: " + metadata.Owner + "."
	}
	s.add(item)
}
