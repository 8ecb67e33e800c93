package settings

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"unicode"

	"go.yaml.in/yaml/v3"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// state is what a cluster has in some of its vaults. Config.Secrets lists all their secrets.
type state struct {
	*Config

	cl        *client.Client
	global    bool                // the caller reads the whole cluster, including policies and users
	vaults    []string            // all vaults that the caller can list
	audience  string              // the issuers' default audience
	users     map[string]bool     // whether each user is disabled, by user/NAME
	audiences map[string][]string // ID token audiences, by pipeline
	roles     map[string][]string // by workload, as workload/VAULT/NAME
	received  map[string][]string // the shares that the vaults receive, in the form of Vault.Shares
	oneValue  map[string]bool     // rotations whose account holds one value
}

// read reads the vaults that include selects, and what belongs to no vault. It reads no values and contacts
// no target. It needs the role SecurityEngineer or Auditor.
func read(ctx context.Context, cl *client.Client, include func(vault string) bool) (*state, error) {
	me, err := cl.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{})
	if err != nil {
		return nil, err
	}
	s := &state{
		Config: newConfig(), cl: cl, audience: hizov1.AudiencePrefix + me.GetClusterId(), users: map[string]bool{},
		audiences: map[string][]string{}, roles: map[string][]string{}, oneValue: map[string]bool{},
		received: map[string][]string{},
		global:   slices.Contains(me.GetRoles(), "SecurityEngineer") || slices.Contains(me.GetRoles(), "Auditor"),
	}
	defer s.normalize()
	list, err := cl.Vaults().ListVaults(ctx, &hizov1.ListVaultsRequest{})
	if err != nil {
		return nil, err
	}
	for _, v := range list.GetVaults() {
		if s.vaults = append(s.vaults, v.GetName()); !include(v.GetName()) {
			continue
		}
		s.Vaults[v.GetName()] = &Vault{MaxAge: duration(v.GetMaxAgeSeconds()), Shares: map[string][]string{}}
		for _, readKind := range []func(context.Context, string) error{
			s.readShares, s.readSecrets, s.readWorkloads, s.readBindings, s.readPipelines, s.readRotations,
			s.readLeaseRoles, s.readUpstreams,
		} {
			if err := readKind(ctx, v.GetName()); err != nil {
				return nil, err
			}
		}
	}
	if err := s.readIssuers(ctx); err != nil || !s.global { // asking for more would write denials to the audit log
		return s, err
	}
	users, err := cl.Identities().ListUsers(ctx, &hizov1.ListIdentitiesRequest{})
	if err != nil {
		return nil, err
	}
	for _, u := range users.GetIdentities() {
		s.users[u.GetPrincipal()] = u.GetDisabled()
	}
	return s, s.readPolicies(ctx)
}

// Export returns the settings of one vault, or of all that the caller manages if vault is empty. It omits
// secrets without metadata. It fails if a setting holds a credential, which does not belong in git.
func Export(ctx context.Context, cl *client.Client, vault string) (*Config, error) {
	s, err := read(ctx, cl, func(v string) bool { return vault == "" || v == vault })
	if err != nil {
		return nil, err
	}
	if vault != "" && s.Vaults[vault] == nil {
		return nil, fmt.Errorf("vault %s not found: see `hizo vault list`", vault)
	}
	if vault != "" || !s.global {
		s.Issuers, s.Policies = nil, nil
	}
	maps.DeleteFunc(s.Secrets, func(_ string, secret *Secret) bool { return *secret == Secret{} })
	for i, object := range s.objects() {
		if slices.ContainsFunc(flatten(object), holdsCredential) {
			return nil, fmt.Errorf("%v holds a literal password or private key: move it to a secret", i)
		}
	}
	return s.Config, nil
}

// YAML returns the text of a file from which Load reads the same configuration.
func (c *Config) YAML() ([]byte, error) {
	var b bytes.Buffer
	e := yaml.NewEncoder(&b)
	e.SetIndent(2)
	err := errors.Join(e.Encode(encode(reflect.ValueOf(c), "")), e.Close())
	return b.Bytes(), err
}

// encode is the inverse of loader.decode.
func encode(v reflect.Value, tag reflect.StructTag) *yaml.Node {
	n := &yaml.Node{Kind: yaml.MappingNode}
	switch v.Kind() {
	case reflect.Pointer:
		return encode(v.Elem(), tag)
	case reflect.Struct:
		for f, field := range v.Fields() {
			// An empty mapping of issuers or policies says that the file manages them.
			key := f.Tag.Get("yaml")
			if !field.IsZero() && (field.Kind() != reflect.Map || field.Len() > 0 || clusterWide(key)) {
				n.Content = append(n.Content, encode(reflect.ValueOf(key), ""), encode(field, f.Tag))
			}
		}
	case reflect.Map:
		for _, name := range mapKeys(v) {
			key := reflect.ValueOf(name)
			n.Content = append(n.Content, encode(key, ""), encode(v.MapIndex(key), tag))
		}
	case reflect.Slice:
		n.Kind, n.Style = yaml.SequenceNode, yaml.FlowStyle
		for _, item := range v.Seq2() {
			n.Content = append(n.Content, encode(item, tag))
		}
	case reflect.String:
		n.Kind, n.Tag, n.Value = yaml.ScalarNode, "!!str", v.String()
		if _, canBeFile := tag.Lookup("file"); canBeFile && fileReference().MatchString(n.Value) {
			n.Value = "@" + n.Value
		}
		if strings.TrimLeft(n.Value, " \n") != n.Value ||
			strings.ContainsFunc(n.Value, func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }) {
			n.Style = yaml.DoubleQuotedStyle
		}
	default:
		n.Kind, n.Value = yaml.ScalarNode, fmt.Sprint(v)
	}
	return n
}

// flatten returns the settings of an object, or of nil, as "KEY: VALUE", with one entry for each value and
// list element.
func flatten(object any) (entries []string) {
	var walk func(key string, n *yaml.Node)
	walk = func(key string, n *yaml.Node) {
		for i, child := range n.Content {
			if n.Kind == yaml.SequenceNode {
				walk(key, child)
			} else if i%2 == 1 {
				walk(key+"."+n.Content[i-1].Value, child)
			}
		}
		if n.Kind == yaml.ScalarNode {
			entries = append(entries, key[1:]+": "+n.Value)
		}
	}
	if object != nil {
		walk("", encode(reflect.ValueOf(object), ""))
	}
	return entries
}

// Schema returns the JSON Schema of a file. It requires no key, because a file may be an overlay.
func Schema() map[string]any {
	schema := schemaOf(reflect.TypeFor[Config](), "")
	schema["$schema"], schema["title"] = "http://json-schema.org/draft-07/schema#", "Hizo configuration"
	return schema
}

func schemaOf(t reflect.Type, tag reflect.StructTag) map[string]any {
	typed := func(names ...string) map[string]any { return map[string]any{"type": append(names, "null")} }
	s := typed("object")
	switch t.Kind() {
	case reflect.Pointer:
		return schemaOf(t.Elem(), tag)
	case reflect.Struct:
		properties := map[string]any{}
		for f := range t.Fields() {
			property, help := schemaOf(f.Type, f.Tag), f.Tag.Get("help")
			if text := f.Tag.Get("default"); text != "" && text != "0s" {
				help += " Default: " + text + "."
			}
			if _, ok := f.Tag.Lookup("file"); ok {
				help += ` "@FILE" reads a file.`
			}
			property["description"], properties[f.Tag.Get("yaml")] = help, property
		}
		s["properties"], s["additionalProperties"] = properties, false
	case reflect.Map:
		s["additionalProperties"] = schemaOf(t.Elem(), tag)
	case reflect.Slice:
		s = typed("array")
		s["items"] = schemaOf(t.Elem(), tag)
	case reflect.Bool:
		s = typed("boolean")
	case reflect.Uint32:
		s = typed("integer")
	default:
		if s = typed("string", "number", "boolean"); tag.Get("enum") != "" { // a port needs no quotes
			s = map[string]any{"enum": strings.Split(tag.Get("enum"), ",")}
		}
	}
	return s
}
