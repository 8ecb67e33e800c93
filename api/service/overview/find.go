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

// Find searches the names that the caller may list. It never reads other names, so not even its
// timing can reveal them.
func (s *Service) Find(ctx context.Context, req *hizov1.FindRequest) (*hizov1.FindResponse, error) {
	if !slices.Contains([]string{"", "identity", "pipeline", "secret"}, req.GetKind()) {
		return nil, apierror.Invalid("kind", "the kind is identity, pipeline or secret")
	}
	if len(req.GetText()) > maxFindText {
		return nil, apierror.Invalid("text", "search for at most %d bytes", maxFindText)
	}
	words := strings.Fields(strings.ToLower(req.GetText()))
	// The search text may be a pasted secret. Put it in Reason, because the audit log stores that
	// field encrypted.
	call := &gate.Call{
		Subjects: []gate.Subject{gate.OnSystem(policy.Search)}, Detail: req.GetKind(), Reason: req.GetText(),
	}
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
				lower := strings.ToLower(list.prefix + name)
				if slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(lower, w) }) {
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
	if !wants("secret") {
		return lists, nil
	}
	for _, vault := range s.reachableVaults() {
		switch {
		case s.mayDo(gate.OnVault(policy.List, vault)):
			lists = append(lists,
				nameList{"secret", vault + "/", cursorsOf(func(after string) iter.Seq2[string, fsm.Secret] {
					read := func(after string) []fsm.Secret { return s.Store.Secrets(vault, "", after, scanBatch) }
					return inBatches(after, read, func(sec fsm.Secret) string { return sec.Path })
				})})
		case len(closed) < findPage && s.mayDo(gate.OnVault(policy.VaultList, vault)):
			closed = append(closed, vault)
		}
	}
	slices.SortFunc(lists, func(a, b nameList) int { return strings.Compare(a.cursor(), b.cursor()) })
	return lists, closed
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
	if !vaults.Has("") {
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

// inBatches turns a function that reads one batch at a time into an iterator.
func inBatches[T any](after string, read func(after string) []T, cursor func(T) string) iter.Seq2[string, T] {
	return func(yield func(string, T) bool) {
		for batch := read(after); len(batch) > 0; batch = read(cursor(batch[len(batch)-1])) {
			for _, item := range batch {
				if !yield(cursor(item), item) {
					return
				}
			}
		}
	}
}

// cursorsOf converts an iterator over (cursor, item) pairs to an iterator over only the cursors.
func cursorsOf[T any](list func(after string) iter.Seq2[string, T]) func(string) iter.Seq[string] {
	return func(after string) iter.Seq[string] {
		return func(yield func(string) bool) { list(after)(func(cursor string, _ T) bool { return yield(cursor) }) }
	}
}
