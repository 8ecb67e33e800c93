package rotation

import (
	"slices"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/fsm"
)

// addRecipients adds the secret's recipients to the response. A recipient is a principal that
// received the value but did not register as a consumer. A recipient is omitted if it declared how
// long it would use the value, and that time has passed.
func addRecipients(out *hizov1.Rotation, store *fsm.Store, r *fsm.Rotation) {
	given, now := store.Recipients(r.Vault, r.Path), store.Time()
	if r.Attempt.State != fsm.RotationIdle && r.Attempt.Promoted == 0 {
		// The current value is about to be replaced, so treat its recipients as holding an old
		// value.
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
