package ldap

import (
	"slices"

	"github.com/hizo/hizo/cluster/target"
)

// Describe implements target.Describer.
func (rotator) Describe() target.Description {
	return target.Description{Title: "LDAP", Options: slices.Concat(
		[]target.OptionInfo{target.DescribeAdmin(false, "Without it, the account changes its own password.")},
		target.DescribeAddress("636, or 389 without LDAPS", true),
		[]target.OptionInfo{
			target.DescribeChoice("starttls", "StartTLS", "Uses StartTLS instead of LDAPS.", "no", "yes"),
			target.DescribeChoice("hash", "Password hash", "SSHA512 needs the pw-sha2 module.", "SSHA", "SSHA512"),
		},
		target.DescribePasswordCall(""),
	)}
}
