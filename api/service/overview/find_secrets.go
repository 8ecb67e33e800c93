package overview

import (
	"cmp"
	"context"
	"iter"
	"math"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// listedSecret holds what is needed to filter and sort a secret. Only the secrets of the requested
// page are described in full.
type listedSecret struct {
	vault, path      string
	age              fsm.SecretAge
	rotation         *hizov1.FindSecretsResponse_Rotation // nil if the caller may not see it
	expiring, unused bool
	order            int64
}

var secretFilters = map[string]func(*listedSecret) bool{
	"all":         func(*listedSecret) bool { return true },
	"failing":     func(l *listedSecret) bool { return l.rotation.GetFailing() },
	"expiring":    func(l *listedSecret) bool { return l.expiring },
	"no-rotation": func(l *listedSecret) bool { return l.rotation != nil && l.rotation.GetTarget() == "" },
	"unused":      func(l *listedSecret) bool { return l.unused },
}

// secretOrders holds the sort key of each order. Secrets with equal keys are sorted by name.
var secretOrders = map[string]func(*fsm.Store, *listedSecret) int64{
	"name":     func(*fsm.Store, *listedSecret) int64 { return 0 },
	"age":      func(s *fsm.Store, l *listedSecret) int64 { return -storedAt(s, l) },
	"rotation": func(_ *fsm.Store, l *listedSecret) int64 { return cmp.Or(l.rotation.GetNextUnix(), math.MaxInt64) },
	"expires":  func(_ *fsm.Store, l *listedSecret) int64 { return cmp.Or(l.age.Fields.Expires, math.MaxInt64) },
	"used":     func(_ *fsm.Store, l *listedSecret) int64 { return -l.age.Used },
}

// FindSecrets returns one page of the secrets that the caller may list. In the default order it stops
// reading early, so its cost does not grow with the number of secrets.
func (s *Service) FindSecrets(
	ctx context.Context, req *hizov1.FindSecretsRequest,
) (*hizov1.FindSecretsResponse, error) {
	filter, order := cmp.Or(req.GetFilter(), "all"), cmp.Or(req.GetSort(), "name")
	switch {
	case secretFilters[filter] == nil:
		return nil, apierror.Invalid("filter", "the filter is failing, expiring, no-rotation or unused")
	case secretOrders[order] == nil:
		return nil, apierror.Invalid("sort", "the order is name, age, rotation, expires or used")
	case len(req.GetText()) > maxFindText:
		return nil, apierror.Invalid("text", "search for at most %d bytes", maxFindText)
	case req.GetLimit() > findPage:
		return nil, apierror.Invalid("limit", "a page has at most %d secrets", findPage)
	}
	if vault := req.GetVault(); vault != "" {
		if _, err := name.Vault(vault); err != nil {
			return nil, err
		}
	}
	call := &gate.Call{Subjects: []gate.Subject{gate.OnSystem(policy.Search)}, Detail: "secret"}
	return readVisible(ctx, s.gate, call, func(v *callerView) *hizov1.FindSecretsResponse {
		out := &hizov1.FindSecretsResponse{Counts: map[string]uint32{}}
		offset, limit := int64(req.GetOffset()), int64(cmp.Or(req.GetLimit(), findPage))
		enough := int64(math.MaxInt64)
		if order == "name" && !req.GetDescending() {
			enough = offset + limit
		}
		found := v.matchSecrets(ctx, req, filter, enough, out)
		for _, l := range found {
			l.order = secretOrders[order](v.Store, l)
		}
		slices.SortStableFunc(found, func(a, b *listedSecret) int { return cmp.Compare(a.order, b.order) })
		if req.GetDescending() {
			slices.Reverse(found)
		}
		total := int64(len(found))
		if offset >= total {
			offset = max(total-1, 0) / limit * limit
		}
		out.Offset = uint32(offset)
		out.Items = v.describeSecrets(found[offset:min(offset+limit, total)])
		return out
	})
}

// matchSecrets returns the secrets that match a request, sorted by name, and counts them in `out`.
// It may stop when it has found more than `enough`.
func (s *callerView) matchSecrets(
	ctx context.Context, req *hizov1.FindSecretsRequest, filter string, enough int64, out *hizov1.FindSecretsResponse,
) (found []*listedSecret) {
	words, rotations := strings.Fields(strings.ToLower(req.GetText())), s.vaults(policy.RotationList)
	vaults := slices.DeleteFunc(s.reachableVaults(), func(v string) bool { return v != cmp.Or(req.GetVault(), v) })
	var read uint32
	for _, vault := range vaults {
		folders := s.listableFolders(vault)
		out.Listable = out.Listable || len(folders) > 0
		for path, age := range s.agesIn(vault, folders) {
			if read++; int64(len(found)) > enough && read > req.GetCountLimit() || ctx.Err() != nil {
				out.Partial, s.err = true, cmp.Or(s.err, ctx.Err())
				return found
			}
			if !hasWords(vault+"/"+path, words) {
				continue
			}
			l := &listedSecret{
				vault: vault, path: path, age: age, unused: s.Store.IsUnused(vault, path, age, s.Now),
				expiring: age.Fields.Expires != 0 && age.Fields.Expires-s.Now <= fsm.DueSoon.Milliseconds(),
			}
			if rotations.Has(vault) {
				l.rotation = s.describeRotation(vault, path)
			}
			for key, matches := range secretFilters {
				if matches(l) {
					out.Counts[key]++
				}
			}
			if secretFilters[filter](l) {
				found = append(found, l)
			}
		}
	}
	return found
}

// agesIn yields the secrets in some folders of a vault. A role that is limited to a path also covers
// the secret at that path.
func (s *callerView) agesIn(vault string, folders []string) iter.Seq2[string, fsm.SecretAge] {
	return func(yield func(string, fsm.SecretAge) bool) {
		for _, folder := range folders {
			path := strings.TrimSuffix(folder, "/")
			if age := s.Store.SecretAge(vault, path); age.Created != 0 && !yield(path, age) {
				return
			}
			for path, age := range s.Store.SecretAges(vault, folder) {
				if !yield(path, age) {
					return
				}
			}
		}
	}
}

func (s *callerView) describeRotation(vault, path string) *hizov1.FindSecretsResponse_Rotation {
	r, _ := s.Store.Rotation(vault, path)
	return &hizov1.FindSecretsResponse_Rotation{
		Target: r.Target, EverySeconds: r.Every / 1000, Cron: r.Cron, NextUnix: r.NextRun / 1000, Paused: r.Paused,
		Running: r.Attempt.State != fsm.RotationIdle, Failing: r.Failure != "" || r.Overdue(s.Now),
	}
}

// storedAt returns when the current version was stored, without reading its ciphertext.
func storedAt(store *fsm.Store, l *listedSecret) int64 {
	if v, _ := store.Version(fsm.Ref{Vault: l.vault, Path: l.path}); v.Stage == fsm.StageCurrent {
		return v.Created
	}
	return 0
}

func (s *callerView) describeSecrets(page []*listedSecret) (items []*hizov1.FindSecretsResponse_Item) {
	seesConsumers := map[string]bool{}
	for _, l := range page {
		metadata, _ := s.Store.Metadata(l.vault, l.path)
		head, _ := s.Store.Secret(l.vault, l.path)
		version, _ := s.Store.VersionData(l.vault, l.path, head.Current)
		due := s.Store.Due(l.vault, l.path, fsm.FieldDates{Changed: l.age.Fields.Changed}, s.Now)
		item := &hizov1.FindSecretsResponse_Item{
			Vault: l.vault, Path: l.path, Description: metadata.Description, Current: head.Current,
			UpdatedUnix: version.Created / 1000, Deleted: l.age.Fields.Changed == 0,
			Old:         due == fsm.DueOld,
			ExpiresUnix: l.age.Fields.Expires / 1000, Expiring: l.expiring, LastUsedUnix: l.age.Used / 1000,
			Unused: l.unused, Rotation: l.rotation,
		}
		if !item.GetDeleted() {
			s.describeFields(item, version)
		}
		if _, known := seesConsumers[l.vault]; !known {
			seesConsumers[l.vault] = s.mayDo(gate.OnVault(policy.ConsumerList, l.vault))
		}
		if seesConsumers[l.vault] {
			stale := func(c fsm.Consumer) bool { return c.Expires <= s.Now }
			item.Consumers = new(uint32(len(slices.DeleteFunc(s.Store.Consumers(l.vault, l.path), stale))))
		}
		items = append(items, item)
	}
	return items
}

// describeFields decrypts a secret, because field names are encrypted with the values.
func (s *callerView) describeFields(item *hizov1.FindSecretsResponse_Item, version fsm.VersionData) {
	vault, path := item.GetVault(), item.GetPath()
	if !s.mayDo(gate.Subject{Action: policy.Versions, Resource: policy.Secret(vault, path), Name: vault + "/" + path}) {
		return
	}
	fields := s.FieldNames(version)
	if item.Fields = uint32(len(fields)); item.GetExpiresUnix() == 0 {
		return
	}
	dates := s.Store.FieldDates(version.Ref, fields)
	isFirst := func(field string) bool { return dates[field].Expires/1000 == item.GetExpiresUnix() }
	if i := slices.IndexFunc(fields, isFirst); i >= 0 {
		item.ExpiringField = fields[i]
	}
}
