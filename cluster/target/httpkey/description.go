package httpkey

import (
	"embed"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/lexer"
	"github.com/goccy/go-yaml/token"
)

// shippedDescriptions holds the built-in descriptions. Stored rotations refer to these files by
// name, so changes must be backward compatible.
//
//go:embed descriptions/*.yaml
var shippedDescriptions embed.FS

// description defines how to rotate an API key at one service, as a set of HTTP request templates.
// docs/guides/rotate-api-keys.md describes the format.
type description struct {
	URL      string   // default value of the "url" option
	Accounts []string // default value of the "accounts" option
	// Admin holds the HTTP headers that authenticate the administrator. They are sent with every
	// request except Login and Proof.
	Admin map[string]string

	Login *keyRequest // optional request that gets a short-lived token for the Admin headers
	Check *keyRequest // optional request that checks whether the account's key can be rotated
	// Make is the request that creates the new key. Either Hizo generates the key and sends it in
	// the request, or the service generates it and returns it in the response.
	Make  *keyRequest
	Proof *keyRequest // read-only request that checks whether a key is valid, by authenticating with it
	End   *keyRequest // request that revokes the old key
	Left  *keyRequest // request that lists an account's keys; nil if an account has only one key
}

// keyRequest is one request of a description.
type keyRequest struct {
	Do      string // method and path, such as "DELETE /keys/{old.id}"
	Headers map[string]string
	JSON    any
	// OK lists the responses that mean success, and Rejected lists the responses that mean an
	// invalid key. Each is a pattern such as "404" or "401 /reason=Login failed".
	OK, Rejected []string
	// Take lists the values to extract from the response. It maps a placeholder name to the JSON
	// pointer of the value.
	Take map[string]string

	// Items, Name and ID are JSON pointers into the response of the request that lists keys. Items
	// locates the list. Name and ID locate those fields within each item.
	Items, Name, ID string
	// Page and After name the query parameter that selects the next page of a paginated key list.
	// The parameter named by Page is set to the page number, starting at 1. The parameter named by
	// After is set to the last ID on the previous page.
	Page, After string
}

var (
	keyPlaceholder = regexp.MustCompile(`\{(\w+)(?:\.([\w.-]+))?\}`)
	// requestLine matches the method and path of a request. The path may have placeholders only for
	// user names and IDs, never for keys, because servers and proxies log URLs.
	requestLine     = regexp.MustCompile(`^(GET|POST|PUT|PATCH|DELETE) /([\w./?=&:,~@-]|%[[:xdigit:]]{2}|\{(admin|account|now|new|old|key)\.(username|id)\})*$`)
	responsePattern = regexp.MustCompile(`^[2-5]\d\d( /[^=]*=.*)?$`)
	headerName      = regexp.MustCompile(`^[\w-]+$`)
)

// parseDescription parses text, which is either the name of a built-in description or a YAML
// document.
func parseDescription(text string) (*description, error) {
	if !strings.Contains(text, ":") {
		file, err := shippedDescriptions.ReadFile("descriptions/" + text + ".yaml")
		if err != nil {
			return nil, fmt.Errorf("name one of %s, or give a file of your own: description=@FILE",
				strings.Join(shippedNames(), ", "))
		}
		text = string(file)
	}
	if len(text) > maxDescriptionBytes {
		return nil, fmt.Errorf("a description has at most %d bytes", maxDescriptionBytes)
	}
	tokens, begun := lexer.Tokenize(text), false
	if len(tokens) > maxDescriptionTokens {
		return nil, fmt.Errorf("a description has at most %d keys, values and punctuation marks", maxDescriptionTokens)
	}
	for _, t := range tokens {
		if t.Type == token.AnchorType || t.Type == token.AliasType || t.Type == token.TagType ||
			t.Type == token.DocumentHeaderType && begun {
			return nil, fmt.Errorf("line %d: a description is one document without anchors, aliases and tags",
				t.Position.Line)
		}
		begun = begun || t.Type != token.CommentType
	}
	d := new(description)
	if err := yaml.UnmarshalWithOptions([]byte(text), d, yaml.Strict()); err != nil {
		return nil, errors.New(yaml.FormatError(err, false, false))
	}
	return d, d.validate()
}

// These limits on the size of a description bound the YAML parser's memory use. That use is
// quadratic in the nesting depth, and the parser does not limit the depth.
const (
	maxDescriptionBytes  = 8 << 10
	maxDescriptionTokens = 1500
)

// serviceGenerates reports whether the service generates the new key, instead of receiving one from
// Hizo.
func (d *description) serviceGenerates() bool { return d.Make.Take["new.password"] != "" }

func (d *description) validate() error {
	if d.Make == nil || d.Proof == nil || d.End == nil {
		return errors.New("make, proof and end are needed")
	}
	for _, part := range []struct {
		name    string
		request *keyRequest
		scopes  string // the scopes that this request may use in its {scope.field} placeholders
	}{
		{"admin", &keyRequest{Do: "GET /", Headers: d.Admin}, "admin now login"},
		{"login", d.Login, "admin now"},
		{"check", d.Check, "admin now login account"},
		{"make", d.Make, "admin now login new name random"},
		{"proof", d.Proof, "key"},
		{"end", d.End, "admin now login old random"},
		{"left", d.Left, "admin now login"},
	} {
		if part.request == nil {
			continue
		}
		if err := part.request.validate(part.name, strings.Fields(part.scopes)); err != nil {
			return fmt.Errorf("%s: %w", part.name, err)
		}
	}
	switch id := d.Make.Take["new.id"]; {
	case !d.Proof.uses("{key.password}") || len(d.Proof.OK) == 0 || len(d.Proof.Rejected) == 0:
		return errors.New("proof must send {key.password}, and list the responses ok and rejected")
	case !d.serviceGenerates() && !d.Make.uses("{new.password}"):
		return errors.New("make must send {new.password}, or take it from the response")
	case id != "" && (!d.serviceGenerates() || id == d.Make.Take["new.password"]):
		return errors.New("make takes new.id only beside new.password, and from another field: ids appear in URLs")
	case d.Left == nil && (!d.Make.uses("{new.username}") || !d.End.uses("{old.username}")):
		return errors.New(
			"without left, two accounts take turns: make must send {new.username}, and end {old.username}")
	case d.Left != nil &&
		(id == "" || !d.Make.uses("{name}") || !d.End.uses("{old.id}") || d.End.uses("{old.password}")):
		return errors.New("with left, make must send {name} and take new.password and new.id, and end must name the key by {old.id} alone")
	}
	return nil
}

func (r *keyRequest) validate(part string, scopes []string) error {
	if !requestLine.MatchString(r.Do) {
		return errors.New("do has the form METHOD /path; only {….username} and {….id} are allowed in it, because URLs are logged")
	}
	for _, match := range r.placeholders() {
		if bare := match[1] == "name" || match[1] == "random"; !slices.Contains(scopes, match[1]) ||
			bare != (match[2] == "") {
			return fmt.Errorf("unknown placeholder %s; placeholders begin with %s", match[0], strings.Join(scopes, ", "))
		}
	}
	for name, text := range r.Headers {
		if err := validateHeader(name, text); err != nil {
			return err
		}
	}
	for _, response := range slices.Concat(r.OK, r.Rejected) {
		if !responsePattern.MatchString(response) {
			return fmt.Errorf(`the response %q has neither the form "404" nor "401 /reason=Login failed"`, response)
		}
	}
	pointers := slices.Collect(maps.Values(r.Take))
	for name := range r.Take {
		known := part == "login" && strings.HasPrefix(name, "login.") ||
			part == "make" && (name == "new.password" || name == "new.id")
		if !known {
			return fmt.Errorf("%s can't be taken here: login takes login.NAME, and make takes new.password and new.id",
				name)
		}
	}
	switch {
	case part != "proof" && r.Rejected != nil, part != "left" && r.Items+r.Name+r.ID+r.Page+r.After != "":
		return errors.New("rejected belongs to proof; items, name, id, page and after belong to left")
	case r.Page != "" && r.After != "":
		return errors.New("give page or after, not both")
	case part == "left":
		// An empty Items is valid, and means that the whole response is the list. Append "/" so
		// that it passes the check below.
		pointers = append(pointers, r.Items+"/", r.Name, r.ID)
	}
	if slices.ContainsFunc(pointers, func(p string) bool { return !strings.HasPrefix(p, "/") }) {
		return errors.New("take, items, name and id need JSON pointers, such as /data/id")
	}
	return nil
}

func validateHeader(name, text string) error {
	switch name := http.CanonicalHeaderKey(name); {
	case !headerName.MatchString(name), slices.Contains([]string{
		"Host", "Connection", "Upgrade", "Content-Length", "Transfer-Encoding",
	}, name):
		return fmt.Errorf("the header %q can't be set", name)
	case (name == "Authorization" || name == "Basic") && !keyPlaceholder.MatchString(text):
		return errors.New("a description is stored in the clear: put the credential into the secret of option admin, and write {admin.FIELD}")
	case name == "Basic" && !strings.Contains(text, ":"):
		return errors.New("the header Basic has the form NAME:PASSWORD")
	}
	return nil
}

// placeholders returns the full text, the scope and the field name of each placeholder in the
// request.
func (r *keyRequest) placeholders() [][]string {
	texts := append(slices.Collect(maps.Values(r.Headers)), r.Do)
	mapStrings(r.JSON, func(text string) string {
		texts = append(texts, text)
		return text
	})
	return keyPlaceholder.FindAllStringSubmatch(strings.Join(texts, " "), -1)
}

func (r *keyRequest) uses(text string) bool {
	return slices.ContainsFunc(r.placeholders(), func(match []string) bool { return match[0] == text })
}

// mapStrings copies a JSON tree with f applied to its string values. Object keys are unchanged, so
// f cannot alter the tree's structure.
func mapStrings(tree any, f func(string) string) any {
	switch v := tree.(type) {
	case string:
		return f(v)
	case []any:
		list := make([]any, len(v))
		for i, item := range v {
			list[i] = mapStrings(item, f)
		}
		return list
	case map[string]any:
		object := make(map[string]any, len(v))
		for name, item := range v {
			object[name] = mapStrings(item, f)
		}
		return object
	}
	return tree
}
