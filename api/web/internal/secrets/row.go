package secrets

import (
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// row is a row of the table. Rendering takes most of the page's time, and templates are slow at
// calling methods and at finding embedded fields, so the row has neither. See BenchmarkSecretsTable.
type row struct {
	Name, URL, Prefix, Path, Description string
	Icon                                 string // "" for a key
	Fields, Version                      uint32
	Stored                               string // when the current version was stored, in RFC 3339 format
	Deleted, Old                         bool

	Reviews   bool // the table has the columns for rotations and consumers
	Rotation  *hizov1.FindSecretsResponse_Rotation
	Schedule  string // "" if the secret has no rotation
	Consumers uint32

	Expires           int64
	ExpiringField     string
	Expiring, Expired bool

	Used               int64
	UsedLately, Unused bool

	Edit, Grant, Rotate string // URLs of dialogs; "" if the user cannot use them
}

func newRow(r *frame.Request, item *hizov1.FindSecretsResponse_Item, reviews bool) row {
	secret, now := name.Resource{Vault: item.GetVault(), Path: item.GetPath()}, time.Now()
	out := row{
		Name: secret.String(), URL: frame.URL("/secret", "name", secret.String()), Path: secret.Path,
		Description: item.GetDescription(), Icon: icons[item.GetRotation().GetTarget()],
		Fields: item.GetFields(), Version: item.GetCurrent(), Deleted: item.GetDeleted(), Old: item.GetOld(),
		Stored:  time.Unix(item.GetUpdatedUnix(), 0).UTC().Format(time.RFC3339),
		Reviews: reviews, Rotation: item.GetRotation(), Schedule: scheduleOf(item.GetRotation()),
		Consumers: item.GetConsumers(), Expires: item.GetExpiresUnix(), ExpiringField: item.GetExpiringField(),
		Expiring: item.GetExpiring(), Expired: item.GetExpiring() && item.GetExpiresUnix() <= now.Unix(),
		Used: item.GetLastUsedUnix(), UsedLately: now.Unix()-item.GetLastUsedUnix() < frame.Day,
		Unused: item.GetUnused(),
	}
	if r.CurrentVault() == "" {
		out.Prefix = secret.Vault + "/"
	}
	engineer := r.HasRoleIn(secret.Vault, policy.SecurityEngineer)
	if engineer || r.IsWriterOf(secret) {
		out.Edit = r.Dialog("edit-secret", "name", out.Name)
	}
	if engineer {
		dialog := "rotate"
		if out.Schedule == "" {
			dialog = "rotation"
		}
		out.Grant, out.Rotate = r.Dialog("grant-reference", "secret", out.Name), r.Dialog(dialog, "name", out.Name)
	}
	return out
}

// icons holds the symbols of rotation targets.
var icons = map[string]string{
	"postgresql": "db", "mariadb": "db", "mysql": "db", "redis": "db", "rabbitmq": "db", "s3": "save",
}

// scheduleOf says how often a secret rotates.
func scheduleOf(rotation *hizov1.FindSecretsResponse_Rotation) string {
	switch {
	case rotation.GetTarget() == "":
		return ""
	case rotation.GetCron() != "":
		return "Scheduled"
	case rotation.GetEverySeconds() == 0:
		return "On demand"
	}
	return frame.Interval(rotation.GetEverySeconds())
}
