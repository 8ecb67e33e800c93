package rabbitmq

import (
	"slices"

	"github.com/hizo/hizo/cluster/target"
)

// Describe implements target.Describer.
func (rotator) Describe() target.Description {
	return target.Description{Title: "RabbitMQ", Options: slices.Concat(
		[]target.OptionInfo{target.DescribeAdmin(true, "A user with the administrator tag.")},
		target.DescribeAddress("15671, or 15672 without TLS", true),
		[]target.OptionInfo{
			target.DescribeAccounts("accounts", ""),
			target.DescribeChoice("mode", "Strategy", "A RabbitMQ user has only one password.", "alternating"),
		},
		target.DescribePassword(),
	)}
}
