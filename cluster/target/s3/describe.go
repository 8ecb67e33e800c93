package s3

import (
	"slices"

	"github.com/hizo/hizo/cluster/target"
)

// Describe implements target.Describer.
func (rotator) Describe() target.Description {
	return target.Description{Title: "S3 access key", Options: slices.Concat([]target.OptionInfo{
		target.DescribeAdmin(false, "An access key. Without it, the key rotates itself."),
		{Name: "iam", Label: "IAM URL", Example: "https://iam.amazonaws.com", Required: true},
		{
			Name: "endpoint", Label: "S3 endpoints", Help: "Every URL that jobs use, separated by commas.",
			Example: "https://s3.amazonaws.com", Required: true,
		},
		{Name: "username", Label: "IAM user", Help: "Needed with an administrator secret."},
		{Name: "region", Label: "S3 region", Default: "us-east-1"},
		{Name: "iam_region", Label: "IAM region", Default: "us-east-1", Advanced: true},
		target.DescribeChoice("lost_key", "Key from a lost response",
			"Choose delete only if nothing but Hizo creates keys for the user.", "keep", "delete"),
		target.DescribeChoice("tls", "TLS", "", "verify-full", "disable"),
	}, target.DescribeCertificate())}
}
