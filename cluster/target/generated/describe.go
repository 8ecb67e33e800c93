package generated

import (
	"maps"
	"slices"

	"github.com/hizo/hizo/cluster/target"
)

// Describe implements target.Describer.
func (rotator) Describe() target.Description {
	return target.Description{Title: "Random value", Options: DescribeSpec()}
}

// DescribeSpec describes the options that ReadSpec reads.
func DescribeSpec() []target.OptionInfo {
	key := target.OptionInfo{
		Name: "key", Label: "Kind of value", Help: "A public key is stored in FIELD_public.",
		Choices: []target.Choice{{Label: "Random text"}},
	}
	for _, name := range slices.Sorted(maps.Keys(keyPairs)) {
		key.Choices = append(key.Choices, target.Choice{Value: name, Label: "Key pair: " + name})
	}
	return []target.OptionInfo{
		{Name: "field", Label: "Field", Help: "The field of the secret to replace.", Default: "value"},
		key,
		{
			Name: "length", Label: "Length", Help: "Of random text, which needs at least 64 bits of entropy.",
			Type: target.TypeNumber, Default: "32", Advanced: true,
		},
		target.DescribeChoice("alphabet", "Alphabet", "Of random text.",
			"alphanumeric", "hex", "base64url", "digits", "printable"),
	}
}
