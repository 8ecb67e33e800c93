package check

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/chaos/history"
	"github.com/hizo/hizo/cluster/audit"
)

// secretVersion identifies one version of one secret.
type secretVersion struct {
	key     string
	version uint32
}

// currentVersions returns the secret versions in a vault that a put or a rotation made current, in
// the order of the audit log. It skips the records of retried requests, which changed nothing.
func currentVersions(leaves [][]byte, vault string) (list []secretVersion) {
	seen := map[secretVersion]bool{}
	for _, leaf := range leaves {
		r, err := audit.ParseLeaf(leaf)
		if err == nil && (r.Action == "put" || r.Action == "rotation.promote") &&
			strings.HasPrefix(r.Resource, vault+"/") &&
			r.Version != 0 && done(r) {
			if p := (secretVersion{r.Resource, r.Version}); !seen[p] {
				seen[p] = true
				list = append(list, p)
			}
		}
	}
	return list
}

// Watches checks that every watch reported each new current version of its secrets, in log order,
// starting with the first put after the watch opened. Duplicate events are allowed only after a
// reconnect. A reset (a notice of missed events) is always a violation. Watches also returns the
// numbers of events and resets.
func Watches(export []byte, vault string, events []history.Event) (told, resets int, violations []string) {
	leaves, err := exportedLeaves(export)
	if err != nil {
		return 0, 0, []string{fmt.Sprintf("watch: %v", err)}
	}
	byWatch := map[string][]history.Event{}
	put := map[secretVersion]time.Duration{} // start time of the call that wrote each version
	var last secretVersion
	for _, e := range events {
		switch e.Kind {
		case history.Put, history.CAS:
			if e.Outcome == history.OK {
				at := secretVersion{e.Key, e.Version}
				if put[at] = e.Call; e.Call >= put[last] {
					last = at
				}
			}
		case history.WatchStart, history.WatchAgain, history.WatchReset, history.Told, history.WatchEnd:
			byWatch[e.Client] = append(byWatch[e.Client], e)
		}
	}
	// Watches stay open only until the last put of the run, so ignore any versions that rotations
	// created after that put.
	all := currentVersions(leaves, vault)
	all = all[:slices.Index(all, last)+1]
	for _, name := range slices.Sorted(maps.Keys(byWatch)) {
		n, r, violation := checkWatch(all, put, byWatch[name])
		told, resets = told+n, resets+r
		if violation != "" {
			violations = append(violations, "watch: "+name+" "+violation)
		}
	}
	return told, resets, violations
}

// covers reports whether key matches a watch's filter list, which holds secret names and prefixes
// ending in "*".
func covers(about []string, key string) bool {
	return slices.ContainsFunc(about, func(one string) bool {
		prefix, ok := strings.CutSuffix(one, "*")
		return one == key || ok && strings.HasPrefix(key, prefix)
	})
}

// checkWatch compares the events of one watch with the audit log. The `put` argument maps each
// version to the start time of the call that wrote it.
func checkWatch(
	all []secretVersion, put map[secretVersion]time.Duration, events []history.Event,
) (told, resets int, violation string) {
	slices.SortStableFunc(events, func(a, b history.Event) int { return a.ID - b.ID })
	if events[0].Kind != history.WatchStart {
		return 0, 0, "did not begin"
	}
	about := strings.Fields(events[0].Value)
	order := slices.DeleteFunc(slices.Clone(all), func(p secretVersion) bool { return !covers(about, p.key) })
	at := map[secretVersion]int{}
	for i, p := range order {
		at[p] = i
	}
	// The watch must report every put that started after the watch had begun.
	first := slices.IndexFunc(order, func(p secretVersion) bool { return put[p] > events[0].Return })
	if first < 0 {
		first = len(order)
	}
	newest, last, begun, back := -1, first-1, false, false
	for _, e := range events {
		switch e.Kind {
		case history.WatchAgain:
			back = true
		case history.WatchReset:
			resets++
			return told, resets, "had to start over"
		case history.WatchEnd:
			return told, resets, "ended with " + e.Reason
		case history.Told:
			told++
			i, ok := at[secretVersion{e.Key, e.Version}]
			switch {
			case !ok:
				return told, resets, fmt.Sprintf("told version %d of %s, which the log does not have", e.Version, e.Key)
			case i == last+1, !begun && i <= last, back && i <= newest:
			case i <= newest:
				return told, resets, fmt.Sprintf("told version %d of %s after what came later (event %d)",
					e.Version, e.Key, e.ID)
			default:
				return told, resets, fmt.Sprintf("left out version %d of %s before event %d", order[last+1].version,
					order[last+1].key, e.ID)
			}
			back, begun = false, true
			last, newest = i, max(newest, i)
		}
	}
	if newest != len(order)-1 {
		return told, resets, fmt.Sprintf("never told version %d of %s", order[newest+1].version, order[newest+1].key)
	}
	return told, resets, ""
}
