package target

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

	"github.com/hizo/hizo/crypto/secret"
)

// fieldFor returns the field that {scope.name} stands for. Options can rename the fields of the rotated secret.
func (c *keyCall) fieldFor(scope, name string) string {
	if scope == "admin" || scope == "login" {
		return name
	}
	return cmp.Or(map[string]string{"username": c.fields.username, "password": c.fields.password, "id": c.idField}[name], name)
}

// filling puts values into one request, and keeps the first error.
type filling struct {
	call    *keyCall
	request *keyRequest
	err     error
}

func (f *filling) fail(text string) {
	f.err = cmp.Or(f.err, f.call.permanent("%s: %s", f.request.Do, text))
}

// fill replaces the placeholders in one pass, so a value that looks like a placeholder stays as it is.
func (f *filling) fill(template string, escape func(string) string) string {
	return keyPlaceholder.ReplaceAllStringFunc(template, func(text string) string {
		match := keyPlaceholder.FindStringSubmatch(text)
		scope, field := match[1], f.call.fieldFor(match[1], match[2])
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

func (f *filling) text(template string) string {
	return f.fill(template, func(value string) string { return value })
}

func (f *filling) path(template string) string {
	return f.fill(template, func(value string) string {
		// A proxy may decode an escaped slash before it resolves the dots.
		parts := strings.Split(strings.ReplaceAll(value, `\`, "/"), "/")
		if slices.Contains(parts, ".") || slices.Contains(parts, "..") {
			f.fail("a name or id would lead to another path")
		}
		for _, known := range []Value{f.call.a.Old, f.call.a.New} {
			if value == string(f.call.of(known).password.Reveal()) {
				f.fail("a name or id is the key itself, and URLs are logged")
			}
		}
		return strings.ReplaceAll(url.QueryEscape(value), "+", "%20")
	})
}

func (f *filling) headers(templates map[string]string) map[string]string {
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
		headers["Authorization"] = basicAuth(username, f.text(password))
	}
	return headers
}

// send fills a request and sends it. Its own headers replace the common ones.
func (c *keyCall) send(ctx context.Context, r *keyRequest, common map[string]string) (apiAnswer, error) {
	f := &filling{call: c, request: r}
	method, template, _ := strings.Cut(r.Do, " ")
	path, headers, body := f.path(template), f.headers(common), mapStrings(r.JSON, f.text)
	maps.Copy(headers, f.headers(r.Headers))
	if f.err != nil {
		return apiAnswer{}, f.err
	}
	return c.api.send(ctx, method, path, headers, body)
}

// do sends a request that has to succeed, takes values from the answer, and returns its body.
func (c *keyCall) do(ctx context.Context, r *keyRequest, common map[string]string) (any, error) {
	answer, err := c.send(ctx, r, common)
	if err != nil {
		return nil, err
	}
	switch ok := answer.among(r.OK...) || len(r.OK) == 0 && answer.status/100 == 2; {
	case !ok && r == c.service.Login && answer.status == http.StatusBadRequest: // as 401: the administrator's password may be rotating too
		return nil, c.passing(nil, "%s: %s answers with status 400: check the administrator's secret", r.Do, c.url.Host)
	case !ok:
		return nil, c.api.unexpected(r.Do, answer.status)
	}
	for into, pointer := range r.Take {
		text := jsonText(answer.body, pointer)
		if text == "" {
			return nil, c.permanent("%s: the answer has no text or number at %s", r.Do, pointer)
		}
		scope, name, _ := strings.Cut(into, ".")
		c.scopes[scope][c.fieldFor(scope, name)] = secret.Copy([]byte(text))
	}
	return answer.body, nil
}

func (c *keyCall) prove(ctx context.Context, v Value) error {
	c.scopes["key"] = v
	proof := c.service.Proof
	answer, err := c.send(ctx, proof, nil)
	switch ok, wrong := answer.among(proof.OK...), answer.among(proof.Refused...); {
	case err != nil:
		return err
	case ok == wrong:
		return c.passing(nil, "%s: the answer of %s, with status %d, does not say whether the key is valid", proof.Do, c.url.Host, answer.status)
	case wrong:
		return c.passing(ErrRefused, "%s: %s refuses the key, with status %d", proof.Do, c.url.Host, answer.status)
	}
	return nil
}

// grant sends make. If the service makes the key, grant writes it into v.
func (c *keyCall) grant(ctx context.Context, v Value) error {
	c.scopes["new"] = v
	_, err := c.do(ctx, c.service.Make, c.service.Admin)
	return err
}

func (c *keyCall) revoke(ctx context.Context, v Value) error {
	c.scopes["old"] = v
	_, err := c.do(ctx, c.service.End, c.service.Admin)
	return err
}

// enter logs the administrator in, and checks the accounts of the values.
func (c *keyCall) enter(ctx context.Context, values ...Value) error {
	if c.service.Login != nil {
		if _, err := c.do(ctx, c.service.Login, nil); err != nil {
			return err
		}
	}
	for _, v := range values {
		if c.scopes["account"] = v; v == nil || c.service.Check == nil {
			continue
		}
		if _, err := c.do(ctx, c.service.Check, c.service.Admin); err != nil {
			return err
		}
	}
	return nil
}
