package command

import (
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/generated"
)

// Describe implements target.Describer. It does not list the allowed commands, because they are
// part of the node's configuration.
func (*rotator) Describe() target.Description {
	return target.Description{Title: "Command", Options: append([]target.OptionInfo{
		{
			Name: "command", Label: "Command", Required: true,
			Help: "A name in the nodes' rotation.commands. Set " + paramPrefix + "NAME options with the CLI.",
		},
		target.DescribeAdmin(false, "Passed to the program."),
	}, generated.DescribeSpec()...)}
}
