package chaos

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/hizo/hizo/api/hizov1"
)

// awaitStatus waits until `hizo status` lists exactly the items in want, each given as KIND or
// KIND:NAME. If want is empty, `hizo status` must also have completed all of its checks.
func (l *testbed) awaitStatus(want ...string) {
	l.t.Helper()
	slices.Sort(want)
	l.await(fmt.Sprintf("hizo status lists %q", want), func() error {
		r := l.hizo("", "status", "--json")
		status := &hizov1.GetOverviewResponse{}
		if err := protojson.Unmarshal([]byte(r.out), status); err != nil {
			return fmt.Errorf("exit code %d: %s: %w", r.code, r.err, err)
		}
		var got []string
		for _, item := range status.GetItems() {
			got = append(got, strings.TrimSuffix(item.GetKind()+":"+item.GetName(), ":"))
		}
		if slices.Sort(got); !slices.Equal(got, want) || len(want) == 0 && len(status.GetUnavailable()) > 0 {
			return fmt.Errorf("it lists %q, and could not check %q", got, status.GetUnavailable())
		}
		return nil
	})
}
