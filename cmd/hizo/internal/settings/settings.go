// Package settings implements configuration as code: it loads YAML files that describe vaults, access
// and rotations, reads the same settings from a cluster, and plans the calls that make them equal.
//
// Each kind of object has a type, a check method, a read function and a write function, which are together
// in vault.go, login.go, pipeline.go, policy.go or server.go. The tags of the types drive the decoder, the
// JSON Schema, the export and the diff:
//
//	yaml      the key, which is named like the flag of the corresponding command
//	help      the description in the JSON Schema
//	default   the value that an omitted key stands for; normalize replaces it with the zero value
//	enum      the valid values
//	required  the key must be set
//	file      the text can be given as @FILE
package settings

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/internal/timespan"
)

// Config holds objects by kind and name. Issuers and Policies belong to no vault, and are nil if the
// configuration does not manage them.
type Config struct {
	Vaults     map[string]*Vault     `yaml:"vaults" help:"The vaults that these files manage, by name."`
	Secrets    map[string]*Secret    `yaml:"secrets" help:"Metadata of secrets, by VAULT/PATH."`
	Workloads  map[string]*Workload  `yaml:"workloads" help:"Workloads, by VAULT/NAME."`
	Issuers    map[string]*Issuer    `yaml:"issuers" help:"Identity providers of workloads, by name."`
	Bindings   map[string]*Binding   `yaml:"bindings" help:"Who can log in as a workload, by VAULT/NAME."`
	Pipelines  map[string]*Pipeline  `yaml:"pipelines" help:"Pipelines, by VAULT/NAME."`
	Policies   map[string]*Policy    `yaml:"policies" help:"Cedar policies, by name."`
	Rotations  map[string]*Rotation  `yaml:"rotations" help:"Rotations, by the secret's VAULT/PATH."`
	LeaseRoles map[string]*LeaseRole `yaml:"lease-roles" help:"Lease roles, by VAULT/ROLE."`
	Upstreams  map[string]*Upstream  `yaml:"upstreams" help:"Upstreams of the credential proxy, by VAULT/NAME."`
}

// kinds holds the keys of Config, such as "lease-roles".
var kinds = keysOf(reflect.TypeFor[Config]())

func keysOf(structType reflect.Type) (list []string) {
	for f := range structType.Fields() {
		list = append(list, f.Tag.Get("yaml"))
	}
	return list
}

// id identifies an object.
type id struct{ kind, name string }

func (i id) noun() string {
	return strings.NewReplacer("-", " ", "policie", "policy").Replace(strings.TrimSuffix(i.kind, "s"))
}

func (i id) String() string { return i.noun() + " " + i.name }

func clusterWide(kind string) bool { return kind == "issuers" || kind == "policies" }

// newConfig returns a Config in which no map is nil.
func newConfig() *Config {
	c := &Config{}
	for _, section := range reflect.ValueOf(c).Elem().Fields() {
		section.Set(reflect.MakeMap(section.Type()))
	}
	return c
}

// section returns the map that holds the objects of a kind.
func (c *Config) section(kind string) reflect.Value {
	return reflect.ValueOf(c).Elem().Field(slices.Index(kinds, kind))
}

// objects returns the pointers to all objects.
func (c *Config) objects() map[id]any {
	all := map[id]any{}
	for _, kind := range kinds {
		for n, object := range c.section(kind).Seq2() {
			all[id{kind, n.String()}] = object.Interface()
		}
	}
	return all
}

// Len returns the number of objects.
func (c *Config) Len() int { return len(c.objects()) }

// normalize gives settings that mean the same the same form, so that reflect.DeepEqual compares them:
// lists are sorted, and defaults and empty collections become zero values.
func (c *Config) normalize() {
	for _, v := range c.Vaults {
		for resource, with := range v.Shares {
			if v.Shares[resource] = union(with); len(with) == 0 {
				delete(v.Shares, resource)
			}
		}
	}
	for _, object := range c.objects() {
		for f, v := range reflect.ValueOf(object).Elem().Fields() {
			if list, ok := v.Interface().([]string); ok {
				v.Set(reflect.ValueOf(union(list)))
			}
			if v.Kind() == reflect.Map && v.Len() == 0 || fmt.Sprint(v) == f.Tag.Get("default") {
				v.SetZero()
			}
		}
	}
}

// Duration is a duration in canonical form, such as 90m or 30d. It is empty if the key is omitted.
type Duration string

const day = 24 * 60 * 60 // seconds

func duration(seconds int64) Duration {
	if seconds > day && seconds%day == 0 {
		return Duration(fmt.Sprint(seconds/day, "d"))
	}
	return Duration(display.Duration(seconds))
}

// seconds returns 0 for the empty Duration, which is how requests ask for the default.
func (d Duration) seconds() int64 {
	n, _ := timespan.Parse(string(d))
	return cli.Duration(n).Seconds()
}

func keys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// mapKeys is keys for a reflected map.
func mapKeys(m reflect.Value) (list []string) {
	for _, key := range m.MapKeys() {
		list = append(list, key.String())
	}
	return union(list)
}

// union returns the sorted, distinct elements of the lists, or nil if there are none.
func union(lists ...[]string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(lists...))))
}

// without returns the elements of a that are not in b.
func without(a, b []string) []string {
	return slices.DeleteFunc(slices.Clone(a), func(s string) bool { return slices.Contains(b, s) })
}

func intersection(a, b []string) []string { return without(a, without(a, b)) }
