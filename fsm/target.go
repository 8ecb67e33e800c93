package fsm

import (
	"maps"
	"slices"
)

// TargetOption is one setting of the server that a rotation or a lease changes, such as its host.
// It holds no secret.
type TargetOption struct{ Name, Value string }

// TargetOptions are the settings of one server, sorted by name.
type TargetOptions []TargetOption

// NewTargetOptions returns the stored form of settings.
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
