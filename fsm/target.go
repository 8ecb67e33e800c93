package fsm

import (
	"maps"
	"slices"
)

// TargetOption is one setting, such as the host name, of an external server on which Hizo rotates
// secrets or creates leased users. It never contains a secret.
type TargetOption struct{ Name, Value string }

// TargetOptions are the settings of one external server, sorted by name.
type TargetOptions []TargetOption

// NewTargetOptions converts a map of settings to its stored form.
func NewTargetOptions(settings map[string]string) TargetOptions {
	var o TargetOptions
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		o = append(o, TargetOption{Name: name, Value: settings[name]})
	}
	return o
}

// Map returns the settings by name.
func (o TargetOptions) Map() map[string]string {
	m := make(map[string]string, len(o))
	for _, option := range o {
		m[option.Name] = option.Value
	}
	return m
}

// Size returns the total length of the names and values, in bytes.
func (o TargetOptions) Size() (n int) {
	for _, option := range o {
		n += len(option.Name) + len(option.Value)
	}
	return n
}
