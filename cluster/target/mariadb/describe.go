package mariadb

import (
	"slices"

	"github.com/hizo/hizo/cluster/target"
)

// Describe implements target.Describer.
func (t rotator) Describe() target.Description {
	d := target.Description{Title: "MySQL", Options: slices.Concat(
		[]target.OptionInfo{target.DescribeAdmin(true, "An account with CREATE USER.")},
		target.DescribeAddress("3306", true),
		[]target.OptionInfo{
			{Name: "user_host", Label: "Account host", Help: "The host part of the account's name.", Default: "%"},
			{Name: "mode", Label: "Strategy", Default: "dual", Choices: []target.Choice{
				{Value: "dual", Label: "Two passwords", Help: "One account holds both. Recommended."},
				{Value: "alternating", Label: "Alternate two accounts", Help: "For proxies and lockout rules."},
			}},
			target.DescribeAccounts("accounts", "alternating"),
			target.DescribeChoice("replica", "Allow a replica",
				"Allows changes on a writable server that also replicates.", "no", "yes"),
			target.DescribeChoice("verify", "Verify by logging in",
				"With no, hashes are compared, for accounts that the nodes cannot use.", "yes", "no"),
		},
		target.DescribePasswordCall("dual"),
	)}
	if t.kind == kindMariaDB {
		d.Title = "MariaDB"
		d.Options = append(d.Options, target.DescribeChoice("plugin", "Authentication plugin",
			"ed25519 needs two alternating accounts.", pluginNative, pluginEd25519))
	}
	return d
}
