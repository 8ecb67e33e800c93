package api_test

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
)

// misfit checks a value against the types, properties and enumerations of a JSON schema. It returns
// a description of the violation, or "" if the value conforms.
func misfit(doc, schema, value any) string {
	if ref, ok := dig(schema, "$ref").(string); ok {
		schema = dig(doc, strings.Split(ref, "/")[1:]...)
	}
	kind := "null"
	switch v := value.(type) {
	case string:
		kind = "string"
		if enum, ok := dig(schema, "enum").([]any); ok && !slices.Contains(enum, value) {
			return fmt.Sprintf("must not be %q", v)
		}
	case bool:
		kind = "boolean"
	case float64:
		kind = "integer"
	case []any:
		kind = "array"
		for _, item := range v {
			if where := misfit(doc, dig(schema, "items"), item); where != "" {
				return where
			}
		}
	case map[string]any:
		kind = "object"
		for name, member := range v {
			of := dig(schema, "properties", name)
			if of == nil {
				of = dig(schema, "additionalProperties")
			}
			if where := misfit(doc, of, member); where != "" {
				return name + " " + where
			}
		}
	}
	if !strings.Contains(fmt.Sprint(dig(schema, "type")), kind) {
		return "must not be " + kind
	}
	return ""
}

// The OpenAPI document lists exactly the server's methods. Each method accepts the fields of its
// schema, and responds as documented.
func httpFitsOpenAPI(w web) {
	doc := w.get("/openapi.json").is(200, "openapi", "3.1.0").json
	paths := dig(doc, "paths").(map[string]any)
	served := append(w.c.Server(w.c.Leader().ID).Hooks().Methods(), "/openapi.json", "/watch/events", "/watch/poll")
	if len(paths) != len(served) || slices.ContainsFunc(served, func(path string) bool { return paths[path] == nil }) {
		w.t.Fatalf("the document has %d paths, and the server has others: %v", len(paths), served)
	}
	w.c.Vault("openapi")
	w.c.Put("openapi", "db", "f", "x")
	succeeded := 0
	for path, item := range paths {
		request, unary := dig(item, "post", "requestBody", "content", "application/json", "schema", "$ref").(string)
		if !unary {
			continue
		}
		var members []string
		for name := range dig(dig(doc, strings.Split(request, "/")[1:]...), "properties").(map[string]any) {
			value, ok := map[string]string{"vault": `"openapi"`, "path": `"db"`}[name]
			if !ok {
				value = "null"
			}
			members = append(members, `"`+name+`":`+value)
		}
		caller := w
		if !hizov1.Repeatable(path) ||
			strings.Contains(path, "ClusterService") && path != hizov1.ClusterService_Status_FullMethodName {
			caller.token = "" // call without a token, so that the call cannot change the cluster
		}
		a := caller.post(path, "{"+strings.Join(members, ",")+"}")
		schema := dig(doc, "components", "schemas", "Error")
		if a.StatusCode == 200 {
			schema = dig(item, "post", "responses", "200", "content", "application/json", "schema")
			succeeded++
		} else if a.at(reasonAt) == "<nil>" || a.StatusCode == 500 || strings.Contains(a.text, "(line ") {
			w.t.Errorf("%s: %s", path, a.text)
		}
		if where := misfit(doc, schema, a.json); where != "" {
			w.t.Errorf("%s: %s", path, where)
		}
	}
	if succeeded < 20 {
		w.t.Errorf("only %d calls succeeded", succeeded)
	}
}
