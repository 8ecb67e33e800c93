package overview

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

const (
	findPage    = 100
	maxFindText = 200
	scanBatch   = 200 // number of objects to read from the store at a time
)

// Find searches the object names that the caller may list. It never reads any other names, so even
// the response time reveals nothing about them.
func (s *Service) Find(ctx context.Context, req *hizov1.FindRequest) (*hizov1.FindResponse, error) {
	if !slices.Contains([]string{"", "identity", "pipeline", "policy", "secret"}, req.GetKind()) {
		return nil, apierror.Invalid("kind", "the kind is identity, pipeline, policy or secret")
	}
	if len(req.GetText()) > maxFindText {
		return nil, apierror.Invalid("text", "search for at most %d bytes", maxFindText)
	}
	words := strings.Fields(strings.ToLower(req.GetText()))
	// The search text is not audited, because it may be a pasted secret.
	call := &gate.Call{Subjects: []gate.Subject{gate.OnSystem(policy.Search)}, Detail: req.GetKind()}
	return readVisible(ctx, s.gate, call, func(v *callerView) *hizov1.FindResponse {
		out := &hizov1.FindResponse{}
		var lists []nameList
		lists, out.ClosedVaults = v.nameLists(req.GetKind())
		for _, list := range lists {
			after, within := strings.CutPrefix(req.GetAfter(), list.cursor())
			if !within {
				if after = ""; list.cursor() < req.GetAfter() {
					continue
				}
			}
			for name := range list.names(after) {
				if !hasWords(list.prefix+name, words) {
					continue
				}
				if len(out.Items) == findPage {
					return out
				}
				out.Items = append(out.Items, &hizov1.FindResponse_Item{Kind: list.kind, Name: list.prefix + name})
				out.Next = list.cursor() + name
			}
		}
		out.Next = ""
		return out
	})
}

// hasWords reports whether a name contains all the lowercase words, ignoring case.
func hasWords(name string, words []string) bool {
	lower := strings.ToLower(name)
	return !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(lower, w) })
}

// nameList is a sorted list of the names that share an object kind and a prefix.
type nameList struct {
	kind, prefix string
	names        func(after string) iter.Seq[string] // yields the names without their prefix
}

func (l nameList) cursor() string { return l.kind + ":" + l.prefix }

// nameLists returns the lists of names that the caller may read, sorted by their pagination
// cursors.
func (s *callerView) nameLists(kind string) (lists []nameList, closed []string) {
	wants := func(k string) bool { return kind == "" || kind == k }
	if wants("identity") && s.may(policy.UserList) {
		lists = append(lists, nameList{"identity", "user/", cursorsOf(s.Store.UsersAfter)})
	}
	if wants("identity") {
		workloads := s.vaults(policy.WorkloadList)
		lists = append(lists, nameList{"identity", "workload/", cursorsOf(func(after string) iter.Seq2[string, fsm.Workload] {
			return gate.InVaults(workloads, after, s.Store.WorkloadsAfter)
		})})
	}
	if wants("pipeline") {
		lists = append(lists, nameList{"pipeline", "", cursorsOf(s.pipelinesAfter)})
	}
	if wants("policy") && s.may(policy.PolicyList) {
		lists = append(lists, nameList{"policy", "", cursorsOf(s.Store.PoliciesAfter)})
	}
	if !wants("secret") {
		return lists, nil
	}
	for _, vault := range s.reachableVaults() {
		folders := s.listableFolders(vault)
		for _, folder := range folders {
			lists = append(lists, nameList{"secret", vault + "/" + folder, func(after string) iter.Seq[string] {
				return s.secretsIn(vault, folder, after)
			}})
		}
		if len(folders) == 0 && len(closed) < findPage && s.mayDo(gate.OnVault(policy.VaultList, vault)) {
			closed = append(closed, vault)
		}
	}
	slices.SortFunc(lists, func(a, b nameList) int { return strings.Compare(a.cursor(), b.cursor()) })
	return lists, closed
}

// listableFolders returns the path prefixes under which the caller may list a vault's secrets. The
// prefix "" stands for the whole vault. The returned prefixes do not overlap.
func (s *callerView) listableFolders(vault string) (folders []string) {
	if s.mayDo(gate.OnVault(policy.List, vault)) {
		return []string{""}
	}
	for grantee := range s.Caller.Grantees() {
		for _, b := range s.Store.VaultRoles(vault, grantee) {
			folder := b.Path + "/"
			if b.Path != "" && s.mayDo(gate.Subject{Action: policy.List, Resource: policy.Folder(vault, folder), Name: vault}) {
				folders = append(folders, folder)
			}
		}
	}
	all := slices.Compact(slices.Sorted(slices.Values(folders)))
	return slices.DeleteFunc(slices.Clone(all), func(folder string) bool {
		return slices.ContainsFunc(all, func(outer string) bool {
			return outer != folder && strings.HasPrefix(folder, outer)
		})
	})
}

// secretsIn yields the paths of the secrets in a folder. The yielded paths and the `after` cursor
// are relative to the folder.
func (s *callerView) secretsIn(vault, folder, after string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for last := folder + after; ; {
			batch := s.Store.Secrets(vault, folder, last, scanBatch)
			for _, secret := range batch {
				if last = secret.Path; !yield(last[len(folder):]) {
					return
				}
			}
			if len(batch) == 0 {
				return
			}
		}
	}
}

// reachableVaults returns the vaults whose secrets the caller might be allowed to list.
func (s *callerView) reachableVaults() (names []string) {
	vaults := s.vaults(policy.VaultList)
	if home := s.Caller.Principal.Vault(); home != "" {
		vaults = vaults.With(home)
		for _, share := range s.Store.SharesReceived(home) {
			vaults = vaults.With(share.Vault)
		}
	}
	if vaults = s.narrow(vaults); !vaults.Has("") {
		return vaults
	}
	for name := range s.Store.VaultsAfter("") {
		names = append(names, name)
	}
	return names
}

func (s *callerView) pipelinesAfter(after string) iter.Seq2[string, fsm.Pipeline] {
	list, err := grant.VisiblePipelines(s.Attempt, "", after)
	s.err = cmp.Or(s.err, err)
	return list
}

// cursorsOf converts an iterator over (cursor, item) pairs to an iterator over only the cursors.
func cursorsOf[T any](list func(after string) iter.Seq2[string, T]) func(string) iter.Seq[string] {
	return func(after string) iter.Seq[string] {
		return func(yield func(string) bool) { list(after)(func(cursor string, _ T) bool { return yield(cursor) }) }
	}
}
