package postgres

import (
	"slices"
	"strconv"

	"github.com/hizo/hizo/cluster/target"
)

// Describe implements target.Describer.
func (rotator) Describe() target.Description {
	disconnect := target.DescribeChoice("disconnect", "Disconnect the old role",
		"Terminates its sessions after the grace period.", "no", "yes")
	disconnect.Mode = "alternating"
	return target.Description{Title: "PostgreSQL", Options: slices.Concat(
		[]target.OptionInfo{target.DescribeAdmin(false, "Optional for a single role.")},
		target.DescribeAddress(strconv.Itoa(defaultPort), true),
		[]target.OptionInfo{
			{Name: "database", Label: "Database", Help: "The database that Hizo connects to.", Default: "postgres"},
			{Name: "mode", Label: "Strategy", Default: "single", Choices: []target.Choice{
				{Value: "alternating", Label: "Alternate two roles", Help: "No downtime. Recommended."},
				{Value: "single", Label: "Single role", Help: "New logins fail briefly."},
			}},
			target.DescribeAccounts("roles", "alternating"),
			disconnect,
			{
				Name: "auth_file_at", Label: "PgBouncer helpers", Help: "Addresses of helpers that update auth_file.",
				Advanced: true,
			},
		},
		target.DescribePasswordCall("single"),
	)}
}
