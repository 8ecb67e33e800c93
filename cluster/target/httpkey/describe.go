package httpkey

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/cluster/target"
)

// Describe implements target.Describer.
func (rotator) Describe() target.Description {
	return target.Description{Title: "API key", Options: slices.Concat([]target.OptionInfo{
		target.DescribeAdmin(false, "The credential that creates and revokes keys."),
		{
			Name: "description", Label: "Service", Type: target.TypeMultiline, Required: true,
			Help: "One of " + strings.Join(shippedNames(), ", ") + ", or your own description in YAML.",
		},
		{Name: "url", Label: "URL", Help: "Needed unless the description has one.", Example: "https://hub.example.com"},
		{
			Name: "accounts", Label: "The two accounts", Help: "Needed if an account has only one key.",
			Example: "train_a,train_b",
		},
		{Name: "id_field", Label: "Key ID field", Default: "key_id", Advanced: true},
	}, target.DescribePasswordCall(""), target.DescribeCertificate())}
}

// shippedNames returns the names of the built-in descriptions.
func shippedNames() (names []string) {
	files, _ := shippedDescriptions.ReadDir("descriptions") // reading an embedded directory cannot fail
	for _, f := range files {
		names = append(names, strings.TrimSuffix(f.Name(), ".yaml"))
	}
	return names
}
