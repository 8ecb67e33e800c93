package cli

import (
	"errors"
	"maps"
	"slices"
	"strings"
)

// ClaimFlag is a claim of a workload identity, as NAME=VALUE.
type ClaimFlag string

// UnmarshalText implements encoding.TextUnmarshaler.
func (c *ClaimFlag) UnmarshalText(text []byte) error {
	if key, _, ok := strings.Cut(string(text), "="); !ok || key == "" {
		return errors.New("a claim is NAME=VALUE, such as slurm.job=42")
	}
	*c = ClaimFlag(text)
	return nil
}

// ClaimsText formats claims as space-separated NAME=VALUE pairs, the form that --claim takes. It
// omits the claims named in the `without` argument.
func ClaimsText(claims map[string]string, without ...string) string {
	var out []string
	for _, key := range slices.Sorted(maps.Keys(claims)) {
		if !slices.Contains(without, key) {
			out = append(out, key+"="+claims[key])
		}
	}
	return strings.Join(out, " ")
}
