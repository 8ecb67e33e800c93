package rotations

import (
	"cmp"
	"fmt"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// AddRecipients adds a row for each identity that received a value of the rotated secret but does
// not watch the secret for changes.
func AddRecipients(t *cli.Table, r *hizov1.Rotation) {
	for _, e := range r.GetRecipients() {
		t.Add("recipient", recipientText(e, e.GetOld()))
	}
	if since := r.GetRecipientsSinceUnix(); since != 0 {
		t.Add("not listed", fmt.Sprintf("recipients before %s: see `hizo audit who %s/%s`",
			cli.FormatTime(since), r.GetVault(), r.GetPath()))
	}
}

// noteRecipients prints the identities that received the secret value that is being replaced. The
// `before` argument is the rotation status as it was before this rotation started.
func noteRecipients(s *cli.Session, before *hizov1.Rotation) {
	unknown := false
	for _, e := range before.GetRecipients() {
		if !e.GetOld() || before.GetVersion() != 0 {
			s.Note("%s", recipientText(e, true))
			unknown = unknown || e.GetUntilUnix() == 0
		}
	}
	if unknown {
		s.Note("warning: the rotation does not wait for runs whose end is unknown: start long jobs with `hizo run --hold` or `--watch`, " +
			"and set the rotation with --wait-for-consumers")
	}
}

func recipientText(e *hizov1.Recipient, old bool) string {
	value, end, times := "current", "end unknown", "at "+cli.FormatTime(e.GetLastUnix())
	if old {
		value = "old"
	}
	if e.GetUntilUnix() != 0 {
		end = "until " + cli.FormatTime(e.GetUntilUnix())
	}
	if e.GetCount() > 1 {
		times = fmt.Sprintf("%d times from %s to %s", e.GetCount(), cli.FormatTime(e.GetFirstUnix()),
			cli.FormatTime(e.GetLastUnix()))
	}
	return fmt.Sprintf("%s: given the %s value, %s (version %d, %s)", cmp.Or(e.GetPrincipal(), "others"), value, end,
		e.GetVersion(), times)
}
