package httpkey

import (
	"cmp"
	"context"
	"crypto/rand"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/internal/jsonapi"
	"github.com/hizo/hizo/crypto/secret"
)

// fieldFor returns the name of the secret field that the placeholder {scope.name} refers to.
// Options such as username_field can make the field's name differ from the name in the placeholder.
func (c *call) fieldFor(scope, name string) string {
	if scope == "admin" || scope == "login" {
		return name
	}
	return cmp.Or(map[string]string{
		"username": c.Fields.UsernameField, "password": c.Fields.PasswordField, "id": c.idField,
	}[name], name)
}

// templateFiller substitutes values into one request, and remembers the first error.
type templateFiller struct {
	call    *call
	request *keyRequest
	err     error
	filled  int // bytes substituted so far
}

// maxFilled limits the total bytes that are substituted into one request, or extracted from one
// response. The limit is needed because a template can use a large, server-supplied value many
// times.
const maxFilled = 256 << 10

func (f *templateFiller) fail(text string) {
	f.err = cmp.Or(f.err, f.call.Permanent("%s: %s", f.request.Do, text))
}

// fill replaces the placeholders in a template. It makes a single pass, so a substituted value that
// looks like a placeholder is not expanded again.
func (f *templateFiller) fill(template string, escape func(string) string) string {
	return keyPlaceholder.ReplaceAllStringFunc(template, func(text string) string {
		match := keyPlaceholder.FindStringSubmatch(text)
		scope, field := match[1], f.call.fieldFor(match[1], match[2])
		if f.filled += f.call.scopes[scope][field].Len(); f.filled > maxFilled {
			f.fail("the values of its placeholders exceed 256 KiB")
			return ""
		}
		value := string(f.call.scopes[scope][field].Reveal())
		switch {
		case scope == "name":
			return f.call.keyName()
		case scope == "random":
			return rand.Text()
		case value == "" && scope == "admin":
			f.fail(text + " needs option admin, with a secret that has the field " + field)
		case value == "" && scope == "login":
			f.fail("login does not take " + text)
		case value == "":
			f.fail(text + " needs the field " + field + " in the secret")
		case !utf8.ValidString(value) || strings.ContainsFunc(value, unicode.IsControl):
			f.fail("the value of " + text + " is not one line of text")
		}
		return escape(value)
	})
}

func (f *templateFiller) text(template string) string {
	return f.fill(template, func(value string) string { return value })
}

func (f *templateFiller) path(template string) string {
	return f.fill(template, func(value string) string {
		// Guard against path traversal: a proxy may decode an escaped slash before it resolves dot
		// segments.
		parts := strings.Split(strings.ReplaceAll(value, `\`, "/"), "/")
		if slices.Contains(parts, ".") || slices.Contains(parts, "..") {
			f.fail("a name or id would lead to another path")
		}
		for _, known := range []target.Value{f.call.Attempt.Old, f.call.Attempt.New} {
			if value == string(f.call.LoginOf(known).Password.Reveal()) {
				f.fail("a name or id is the key itself, and URLs are logged")
			}
		}
		return strings.ReplaceAll(url.QueryEscape(value), "+", "%20")
	})
}

func (f *templateFiller) headers(templates map[string]string) map[string]string {
	headers := make(map[string]string)
	for name, template := range templates {
		if name = http.CanonicalHeaderKey(name); name != "Basic" {
			headers[name] = f.text(template)
			continue
		}
		username, password, _ := strings.Cut(template, ":")
		if username = f.text(username); strings.Contains(username, ":") {
			f.fail("the name in the header Basic must not hold a colon")
		}
		headers["Authorization"] = jsonapi.BasicAuth(username, f.text(password))
	}
	return headers
}

// send fills in the placeholders of r and sends the request. The headers of r override those in
// `common`. The parameters in `query`, which may be nil, are added to the request's URL.
func (c *call) send(
	ctx context.Context, r *keyRequest, common map[string]string, query url.Values,
) (jsonapi.Response, error) {
	f := &templateFiller{call: c, request: r}
	method, template, _ := strings.Cut(r.Do, " ")
	path, headers, body := f.path(template), f.headers(common), mapStrings(r.JSON, f.text)
	maps.Copy(headers, f.headers(r.Headers))
	if f.err != nil {
		return jsonapi.Response{}, f.err
	}
	if len(query) > 0 {
		separator := "?"
		if strings.Contains(path, "?") {
			separator = "&"
		}
		path += separator + query.Encode()
	}
	return c.api.Send(ctx, method, path, headers, body)
}

// do sends a request that must succeed, and extracts the values listed in r.Take.
func (c *call) do(
	ctx context.Context, r *keyRequest, common map[string]string, query url.Values,
) (jsonapi.Response, error) {
	response, err := c.send(ctx, r, common, query)
	if err != nil {
		return response, err
	}
	switch ok := response.Matches(r.OK...) || len(r.OK) == 0 && response.Status/100 == 2; {
	// Treat a 400 from the login as transient, like a 401. The administrator's password may be in
	// the middle of its own rotation.
	case !ok && r == c.service.Login && response.Status == http.StatusBadRequest:
		return response, c.Transient(nil, "%s: %s responded with status 400: check the administrator's secret",
			r.Do, c.url.Host)
	case !ok:
		return response, c.api.StatusError(r.Do, response.Status)
	}
	taken := 0
	for into, pointer := range r.Take {
		text := jsonapi.Text(response.Body, pointer)
		if text == "" {
			return response, c.Permanent("%s: the response has no text or number at %s", r.Do, pointer)
		}
		if taken += len(text); taken > maxFilled {
			return response, c.Permanent("%s: the values taken from the response exceed 256 KiB", r.Do)
		}
		scope, name, _ := strings.Cut(into, ".")
		c.scopes[scope][c.fieldFor(scope, name)] = secret.Copy([]byte(text))
	}
	return response, nil
}

func (c *call) VerifyLogin(ctx context.Context, v target.Value) error {
	c.scopes["key"] = v
	proof := c.service.Proof
	response, err := c.send(ctx, proof, nil, nil)
	switch ok, wrong := response.Matches(proof.OK...), response.Matches(proof.Rejected...); {
	case err != nil:
		return err
	case ok == wrong:
		return c.Transient(nil, "%s: the response of %s, with status %d, does not say whether the key is valid",
			proof.Do, c.url.Host, response.Status)
	case wrong:
		return c.Transient(target.ErrRejected, "%s: %s rejects the key, with status %d", proof.Do, c.url.Host,
			response.Status)
	}
	return nil
}

// Grant sends the request that creates a key (description.Make). If the service generates the key,
// Grant stores the key in v.
func (c *call) Grant(ctx context.Context, v target.Value) error {
	c.scopes["new"] = v
	_, err := c.do(ctx, c.service.Make, c.service.Admin, nil)
	return err
}

func (c *call) Revoke(ctx context.Context, v target.Value) error {
	c.scopes["old"] = v
	_, err := c.do(ctx, c.service.End, c.service.Admin, nil)
	return err
}

// loginAndCheck logs in as the administrator, and checks that the account in each value can be
// rotated.
func (c *call) loginAndCheck(ctx context.Context, values ...target.Value) error {
	if c.service.Login != nil {
		if _, err := c.do(ctx, c.service.Login, nil, nil); err != nil {
			return err
		}
	}
	for _, v := range values {
		if c.scopes["account"] = v; v == nil || c.service.Check == nil {
			continue
		}
		if _, err := c.do(ctx, c.service.Check, c.service.Admin, nil); err != nil {
			return err
		}
	}
	return nil
}
