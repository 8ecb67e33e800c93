package rotation

import (
	"slices"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/fsm"
)

// addRecipients adds to the response the principals that received the secret's value without
// registering as consumers. A principal is omitted if it declared a lifetime for the value and that
// lifetime is over.
func addRecipients(out *hizov1.Rotation, store *fsm.Store, r *fsm.Rotation) {
	given, now := store.Recipients(r.Vault, r.Path), store.Time()
	if r.Attempt.State != fsm.RotationIdle && r.Attempt.Promoted == 0 {
		// the current value is about to be replaced, so count it as old
		given = fsm.Recipients{Old: given.Current}
	}
	out.RecipientsSinceUnix = max(given.Old.Since, given.Current.Since) / 1000
	for i, e := range slices.Concat(given.Old.Entries, given.Current.Entries) {
		if e.Until == 0 || e.Until+fsm.LifetimeMargin.Milliseconds() > now {
			out.Recipients = append(out.Recipients, &hizov1.Recipient{
				Principal: e.Principal, Old: i < len(given.Old.Entries), Version: e.Version, Count: e.Count,
				FirstUnix: e.First / 1000, LastUnix: e.Last / 1000, UntilUnix: e.Until / 1000,
			})
		}
	}
}
