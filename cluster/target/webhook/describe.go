package webhook

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/cluster/target"
)

// Describe implements target.Describer.
func (rotator) Describe() target.Description {
	admin := target.DescribeAdmin(true, "Its field key signs the requests.")
	admin.Label = "Signing secret"
	return target.Description{Title: "Webhook", Options: slices.Concat([]target.OptionInfo{
		admin,
		{
			Name: "url", Label: "URL", Help: "Redirects are not followed.",
			Example: "https://example.com/rotate", Required: true,
		},
		{
			Name: "actions", Label: "Actions", Help: "The actions that your service implements.",
			Default: strings.Join(allActions, ","),
		},
		target.DescribeChoice("send_old", "Send the old value", "", "no", "yes"),
		{
			Name: "timeout_seconds", Label: "Timeout", Help: "Seconds per request, up to 120.", Type: target.TypeNumber,
			Default: "15", Advanced: true,
		},
	}, target.DescribePassword(), target.DescribeCertificate())}
}
