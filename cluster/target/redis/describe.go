package redis

import (
	"slices"

	"github.com/hizo/hizo/cluster/target"
)

// Describe implements target.Describer.
func (rotator) Describe() target.Description {
	save := target.DescribeChoice("save", "Persistence", "Where the server saves its users.",
		saveACLFile, saveConfig, saveNone)
	save.Advanced = false
	return target.Description{Title: "Redis", Options: slices.Concat(
		[]target.OptionInfo{target.DescribeAdmin(true, "A user with +acl|setuser.")},
		target.DescribeAddress("6379", false),
		[]target.OptionInfo{
			save,
			{Name: "sentinels", Label: "Sentinels", Help: "Their addresses, instead of a host.", Advanced: true},
			{Name: "master", Label: "Master name", Help: "Needed with Sentinels.", Advanced: true},
			target.DescribeChoice("servers", "Servers", "With all, replicas and cluster nodes are discovered.",
				"all", "named"),
			{Name: "networks", Label: "Networks", Help: "CIDR ranges allowed for discovered servers.", Advanced: true},
			{Name: "ignore", Label: "Ignored servers", Help: "Servers that were permanently removed.", Advanced: true},
		},
		target.DescribePasswordCall(""),
	)}
}
